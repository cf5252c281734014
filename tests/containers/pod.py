"""Runs a container of a pod as a kubelet would: with the image's files, and the manifest's command, variables, volumes and user."""

import base64
import math
import os
import re
import signal
import subprocess
import time
from pathlib import Path

NAMESPACE = "teams"
PATIENCE = 60

# Runs in new namespaces for mounts and processes. The command becomes process 1, for which signals have no default action.
ENTER = """
set -eu
root=$1; shift
mount --bind "$root" "$root"
mount -t proc proc "$root/proc"
while [ "$1" != -- ]; do mount --bind -o "$3" "$1" "$root$2"; shift 3; done; shift
mount -o remount,bind,ro "$root"
exec "$@"
"""


def until(what, holds):
    deadline = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < deadline, f"{what} does not happen"
        time.sleep(0.1)


class Pod:
    """`site` has the folder of the test, the unpacked image, the objects of Kubernetes and the hosts file."""

    def __init__(self, site, workload, name, index=None):
        self.site, self.name, self.process = site, name, None
        self.spec = workload["spec"]["template"]["spec"]
        [self.container] = self.spec["containers"]
        assert self.container["image"] == site.image_name
        self.fields = {"metadata.namespace": NAMESPACE, "metadata.labels['apps.kubernetes.io/pod-index']": str(index)}
        # A missing label is an empty text.
        self.fields["metadata.labels['topology.kubernetes.io/zone']"] = {1: "eu-west-3a", 2: "EU-West-3b"}.get(index, "")
        self.log = site.folder / f"{name}.log"

    def variables(self):
        found = dict(pair.split("=", 1) for pair in self.site.config["Env"])
        for one in self.container["env"]:
            match one.get("valueFrom"):
                case {"resourceFieldRef": {"resource": "requests.cpu"}}:
                    cores = str(self.container["resources"]["requests"]["cpu"])
                    value = str(math.ceil(float(cores.replace("m", "e-3"))))
                case {"fieldRef": {"fieldPath": path}}:
                    value = self.fields[path]
                case _:
                    value = one["value"]
            found[one["name"]] = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], value)
        return found

    def volume(self, name):
        """Returns the folder of a Secret, a ConfigMap or a claim. A claim keeps its files when the pod moves."""
        folder, group = self.site.folder / self.name / name, self.spec["securityContext"]["fsGroup"]
        match next((one for one in self.spec["volumes"] if one["name"] == name), None):
            case {"secret": secret}:
                files = {file: base64.b64decode(data) for file, data in self.site.secrets[secret["secretName"]].items()}
                mode = secret["defaultMode"]
            case {"configMap": _}:
                files, mode = {file: text.encode() for file, text in self.site.objects["ConfigMap"]["data"].items()}, 0o644
            case None | {"emptyDir": _}:
                files = {}
        (folder if files else folder / "lost+found").mkdir(parents=True, exist_ok=True)
        for file, data in files.items():
            (folder / file).write_bytes(data)
            os.chown(folder / file, 0, group)
            os.chmod(folder / file, mode)
        os.chown(folder, 0, group)
        os.chmod(folder, 0o2775)
        return folder

    def as_user(self, command):
        """Enters the root of the image without any privilege."""
        context = self.spec["securityContext"]
        variables = [f"{name}={value}" for name, value in self.variables().items()]
        user = [f"--userspec={context['runAsUser']}:{context['runAsGroup']}", f"--groups={context['fsGroup']}"]
        return ["setpriv", "--no-new-privs", "env", "-i", *variables, self.site.chroot, *user, self.site.root, *command]

    def start(self, network):
        assert self.container["securityContext"]["readOnlyRootFilesystem"]
        mounts = [(self.site.hosts, "/etc/hosts", "ro"), ("/dev", "/dev", "ro")]
        mounts += [(self.volume(one["name"]), one["mountPath"], "ro" if one.get("readOnly") else "rw") for one in self.container["volumeMounts"]]
        for source, place, _ in mounts:
            point = Path(f"{self.site.root}{place}")
            point.mkdir(parents=True, exist_ok=True) if Path(source).is_dir() else point.touch()
        (self.site.root / "proc").mkdir(exist_ok=True)
        # A process that changes its user is no longer killed with its parent. So an outer namespace ends it with the test.
        isolated = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net=/run/netns/{network}", "unshare", "--pid", "--fork", "--kill-child"]
        isolated += ["unshare", "--mount", "--pid", "--fork"]
        entered = ["sh", "-c", ENTER, "sh", self.site.root, *(word for mount in mounts for word in mount), "--"]
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(isolated + entered + self.as_user(self.container["command"]), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        until(f"the start of {self.name}", lambda: self.first_process() and self.program() == self.container["command"][0])

    def first_process(self):
        assert self.process.poll() is None, f"{self.name} has ended with {self.process.returncode}"
        child = lambda parent: parent and subprocess.run(["pgrep", "-P", parent], capture_output=True, text=True).stdout.strip()
        return child(child(str(self.process.pid)))

    def program(self):
        return Path(f"/proc/{self.first_process()}/comm").read_text().strip()

    def run(self, *command, stdin=""):
        """Runs a command in the container, as `kubectl exec` and probes do."""
        entered = ["nsenter", "--target", self.first_process(), "--mount", "--pid", "--net"]
        return subprocess.run(entered + self.as_user(command), input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE)

    def passes(self, probe):
        return self.run(*self.container[probe]["exec"]["command"]).returncode == 0

    def delete(self):
        """Sends the image's signal. The program must end by itself, and without an error."""
        os.kill(int(self.first_process()), signal.Signals[self.site.config["StopSignal"]])
        assert self.process.wait(PATIENCE) == 0, f"{self.name} has ended with {self.process.returncode}"
