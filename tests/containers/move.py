"""move.py PROGRAMS NETWORK=ADDRESS...: builds the image, runs the plain manifests, and moves every pod to another address.

It needs root, and seven network namespaces that reach each other. A hosts file stands for the DNS of Kubernetes.
"""

import base64
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml
from pod import NAMESPACE, Pod, until

PACKAGING = Path(__file__).resolve().parents[2] / "packaging"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"


class Site:
    def __init__(self, folder, programs):
        self.folder, self.root, self.hosts = folder, folder / "bundle/rootfs", folder / "hosts"
        self.chroot, self.addresses = shutil.which("chroot"), {}
        layout = folder / "layout"
        layout.mkdir()
        subprocess.run([PACKAGING / "image", programs, folder / "image.tar"], check=True)
        subprocess.run(["tar", "-xf", folder / "image.tar", "-C", layout], check=True)
        [image] = json.loads((layout / "index.json").read_text())["manifests"]
        self.image_name, tag = (image["annotations"][key] for key in ("io.containerd.image.name", "org.opencontainers.image.ref.name"))
        # umoci checks the format and every digest.
        subprocess.run(["umoci", "unpack", "--image", f"{layout}:{tag}", folder / "bundle"], check=True)
        blob = lambda described: json.loads((layout / "blobs" / described["digest"].replace(":", "/")).read_text())
        self.config = blob(blob(image)["config"])["config"]
        self.programs = programs
        self.apply((PACKAGING / "kubernetes/duet.yaml").read_text(), "1 2 3")
        self.hosts.touch(0o644)

    def apply(self, manifests, nodes):
        self.objects = {one["kind"]: one for one in yaml.safe_load_all(manifests) if one}
        self.services = {one["metadata"]["name"]: one["spec"] for one in yaml.safe_load_all(manifests) if one and one["kind"] == "Service"}
        variables = {**os.environ, "PATH": f"{self.programs}:{os.environ['PATH']}", "NODES": nodes, "NAMESPACE": NAMESPACE}
        issued = subprocess.check_output([PACKAGING / "kubernetes/certificates"], cwd=self.folder, env=variables)
        self.secrets = {secret["metadata"]["name"]: secret["data"] for secret in yaml.safe_load_all(issued)}

    def self_signed(self, name):
        """Writes NAME.crt and NAME.key, and returns them as a Secret of cert-manager."""
        command = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={name} -out {name}.crt -keyout {name}.key"
        extensions = f"-addext subjectAltName=DNS:{name} -addext basicConstraints=CA:false"
        subprocess.run([*command.split(), *extensions.split()], cwd=self.folder, check=True)

        files = {"tls.crt": f"{name}.crt", "tls.key": f"{name}.key", "ca.crt": f"{name}.crt"}
        return {key: base64.b64encode((self.folder / file).read_bytes()) for key, file in files.items()}

    def publish(self, name, address):
        self.addresses[name] = address
        self.hosts.write_text("".join(f"{address} {name}.{DOMAIN} {name}\n" for name, address in self.addresses.items()))


def check(site, places):
    kinds = site.objects
    stateful = kinds["StatefulSet"]
    name, service, first = stateful["metadata"]["name"], stateful["spec"]["serviceName"], stateful["spec"]["ordinals"]["start"]
    labels = stateful["spec"]["template"]["metadata"]["labels"]
    assert kinds["Service"]["spec"]["selector"] == kinds["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"] == labels
    nodes = [Pod(site, stateful, f"{name}-{index}", index) for index in range(first, first + stateful["spec"]["replicas"])]
    # Some platforms choose a user id of their own, which the image does not know.
    kinds["Deployment"]["spec"]["template"]["spec"]["securityContext"].update(runAsUser=1000740000, runAsGroup=0, fsGroup=1000740000)
    admin = Pod(site, kinds["Deployment"], "admin")

    def start(pod):
        """Starts a pod at the address that has been unused longest. Its name resolves only after the start."""
        pod.place = places.pop(0)
        pod.start(pod.place[0])
        site.publish(f"{pod.name}.{service}", pod.place[1])
        until(f"the start of {pod.name}", lambda: pod.passes("startupProbe"))

    def delete(pod):
        pod.delete()
        places.append(pod.place)

    def duet(command):
        done = admin.run("duet", "--timeout", "30s", *command.split())
        assert done.returncode == 0, f"{command}: {done.stderr}"
        return done.stdout

    def settle():
        until("readiness", lambda: all(pod.passes("readinessProbe") for pod in nodes))
        until("a status without problems", lambda: admin.run("duet", "status").returncode == 0)

    def restart_with_api(values, secrets):
        """Restarts the first pod with the HTTP API, and checks that the Service leads to its port."""
        delete(nodes[0])
        values = f"nodes={{1,4,3}},api.enabled=true,api.admins={{ada,ops}},{values}"
        site.apply(subprocess.check_output([PACKAGING / "kubernetes/plain", "--set", values]), "1 4 3")
        site.secrets.update(secrets)
        nodes[0] = Pod(site, site.objects["StatefulSet"], nodes[0].name, first)
        start(nodes[0])
        settle()

        api = site.services[f"{name}-api"]
        assert api["selector"] == labels
        assert {"name": api["ports"][0]["targetPort"], "containerPort": api["ports"][0]["port"]} in nodes[0].container["ports"]

    def curl(host, path, options):
        """Returns the answer of the first pod under a name."""
        network, address = nodes[0].place
        command = ["nsenter", f"--net=/run/netns/{network}", "curl", "-sS", "--noproxy", "*", "--resolve", f"{host}:{address}"]
        command += [*options.split(), f"https://{host}/v1/{path}?timeout=30s"]
        return subprocess.run(command, cwd=site.folder, stdout=subprocess.PIPE, text=True).stdout

    start(nodes[0])
    assert nodes[0].passes("livenessProbe") and not nodes[0].passes("readinessProbe")
    assert nodes[0].run(*site.config["Healthcheck"]["Test"][1:]).returncode == 0
    for pod in nodes[1:]:
        start(pod)
    admin.start(places.pop()[0])
    settle()
    assert "#token=" in admin.log.read_text()
    assert "ead-only file system" in admin.run("duet", "pki", "init", "--cluster", "x", "--dir", "/var/lib/duet/pki").stderr
    for mode in ("strong", "eventual"):
        duet(f"ns create {mode} --mode {mode}")
        duet(f"put {mode} first kept")
    assert [zone["name"] for zone in json.loads(duet("status -o json"))["zones"]] == ["eu-west-3a", "eu-west-3b"]

    # One after the other, as in a drain: the cluster keeps serving.
    for pod in nodes:
        delete(pod)
        duet(f"put strong without-{pod.name} kept")
        start(pod)
        settle()
    # All at once. Some get the addresses that other nodes had.
    for pod in nodes:
        delete(pod)
    places.append(places.pop(0))
    for pod in nodes:
        start(pod)
    settle()
    assert duet("scan strong").count("kept") == 4 and duet("get eventual first") == "kept\n"

    # The steps of docs/containers.md for a lost volume.
    if shutil.which(os.environ.get("HELM", "helm")):
        delete(nodes[1])
        shutil.rmtree(site.folder / "duet-2")
        assert duet("node replace 2") == "4\n"
        site.apply(subprocess.check_output([PACKAGING / "kubernetes/plain", "--set", "nodes={1,4,3}"]), "1 4 3")
        assert site.objects["StatefulSet"] == stateful, "the other pods would restart"
        start(nodes[1])
        until("the copies", lambda: "duet node forget 2" in admin.run("duet", "balance").stdout)
        duet("node forget 2 --yes")
        settle()

        # The node's own certificate has all names of the HTTP API.
        assert admin.run("duet", "--timeout", "30s", "user", "add", "ops", "--password", stdin="secret\n").returncode == 0
        duet("grant strong --to ops --read")
        restart_with_api("", {})
        for host in ("duet-api", f"duet-api.{DOMAIN}", f"duet-1.duet.{NAMESPACE}.svc"):
            assert curl(f"{host}:7480", "ns/strong/keys/first", "--cacert pki/ca.pem -u ops:secret") == "kept"
        assert "no_user" in curl("duet-api:7480", "ns/strong/keys/first", "--cacert pki/ca.pem")

        # Secrets bring another certificate, and the authority of the clients. Only an administrator may create a namespace.
        secrets = {"public": site.self_signed("duet.example"), "users": site.self_signed("ops")}
        restart_with_api("api.port=8443,api.tlsSecret=public,api.clientsSecret=users", secrets)
        assert "epoch" in curl("duet.example:8443", "ns/new", "-X PUT --cacert duet.example.crt --cert ops.crt --key ops.key")
        assert curl("duet.example:8443", "ns", "--cacert duet.example.crt -u ops:secret") == ""
    for pod in [*nodes, admin]:
        pod.delete()


with tempfile.TemporaryDirectory() as folder:
    try:
        check(Site(Path(folder), sys.argv[1]), [place.split("=") for place in sys.argv[2:]])
    except BaseException:
        for log in Path(folder).glob("*.log"):
            print(f"--- {log.name}", *log.read_text().splitlines()[-20:], sep="\n")
        raise
