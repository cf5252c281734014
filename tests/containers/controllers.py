"""Upgrades, evicts and renews certificates with a real API server and controller manager.

Run it in new namespaces for the network and for processes: it has fixed ports, and its servers end with it. No kubelet
runs, so the test reports the state of the pods.
"""

import base64
import json
import os
import secrets
import subprocess
import tempfile
from pathlib import Path

import pod
from pod import until

ROOT = Path(__file__).resolve().parents[2]
SCRIPTS = ROOT / "packaging/kubernetes"
UPGRADE = f'"$HELM" upgrade duet "{SCRIPTS}/chart"'
RENEW = f'"{SCRIPTS}/certificates"'
RESTART = f'"{SCRIPTS}/restart"'
RELEASED = "caec20c"
# The last release whose chart has rolling updates.
ROLLING = "d9fd985"
pod.PATIENCE = 240


def attempt(command):
    return subprocess.run(command, shell=True, capture_output=True, text=True, check=False)


def sh(command):
    done = attempt(command)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout


def refused(command, why):
    done = attempt(command)
    assert done.returncode != 0 and why in done.stderr, done


def get(what):
    return json.loads(sh(f"kubectl get {what} --output json"))


def start_kubernetes():
    token = secrets.token_hex()
    Path("tokens").write_text(f"{token},admin,1,system:masters")
    sh(f"""set -e
        ip link set lo up
        openssl genrsa -out accounts.key 2048
        kubectl config set-cluster test --server https://127.0.0.1:6443 --certificate-authority tls/apiserver.crt
        kubectl config set-credentials admin --token {token}
        kubectl config set-context test --cluster test --user admin
        kubectl config use-context test
        etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
            --listen-peer-urls http://127.0.0.1:2380 >etcd.log 2>&1 &""")
    until("the start of etcd", lambda: attempt("etcdctl endpoint health").returncode == 0)
    sh("""kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 127.0.0.1 \
        --endpoint-reconciler-type none --cert-dir tls --token-auth-file tokens --service-account-issuer test \
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
        --feature-gates PodTopologyLabelsAdmission=true \
        --service-cluster-ip-range 10.96.0.0/24 --disable-admission-plugins ServiceAccount >api.log 2>&1 &""")
    until("the start of the API server", lambda: attempt("kubectl get --raw /readyz").returncode == 0)
    sh("""kube-controller-manager --kubeconfig config --secure-port 0 --leader-elect=false \
        --controllers statefulset-controller,disruption-controller >controllers.log 2>&1 &""")


def tags():
    return [one["spec"]["containers"][0]["image"].split(":")[1] for one in get("pods")["items"]]


def report(index, ready):
    condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
    patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
    sh(f"kubectl patch pod duet-{index} --subresource status --type merge --patch '{patch}'")


def is_observed(what):
    found = get(what)
    return found["status"].get("observedGeneration") == found["metadata"]["generation"]


def install(commit, options):
    sh(f'git -C "{ROOT}" archive --prefix {commit}/ {commit} packaging/kubernetes/chart | tar x')
    sh(f'"$HELM" install duet {commit}/packaging/kubernetes/chart {options}')


def end_rolling_updates_as_the_manual_says():
    namespace = "--namespace rolling"
    install(ROLLING, f"{namespace} --create-namespace")
    manual = (ROOT / "docs/containers.md").read_text().splitlines()
    patch = next(line.removeprefix("$ ") for line in manual if "kubectl patch" in line)
    sh(f"{patch} {namespace}")
    sh(f"{UPGRADE} {namespace}")
    assert get(f"statefulset duet {namespace}")["spec"]["updateStrategy"] == {"type": "OnDelete"}


def upgrade_with_a_pod_down():
    install(RELEASED, "--set image.tag=old")
    until("the start of the pods", lambda: tags() == ["old"] * 3)
    for index in (1, 2, 3):
        report(index, ready=index != 2)
    until("the budget's count", lambda: get("pdb duet")["status"]["currentHealthy"] == 2)
    sh(f'kubectl apply --dry-run=server --filename "{SCRIPTS}/duet.yaml"')
    assert "restart duet" in sh(f"{UPGRADE} --set image.tag=new")
    until("the controller's step", lambda: is_observed("statefulset duet"))
    assert tags() == ["old"] * 3

    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "duet-1"}})
    drain = f"echo '{eviction}' | kubectl create --raw /api/v1/namespaces/default/pods/duet-1/eviction --filename -"
    refused(drain, "disruption budget")

    # A pod that is cut off is not ready either, but still serves.
    report(1, ready=False)
    until("the budget's count", lambda: get("pdb duet")["status"]["currentHealthy"] == 1)
    refused(drain, "disruption budget")
    report(1, ready=True)
    until("the budget's count", lambda: get("pdb duet")["status"]["currentHealthy"] == 2)

    # Each run takes one pod, and gives up because its successor is not ready.
    for index, expected in ((2, "old new old"), (1, "new new old"), (3, "new new new")):
        refused(f"PATIENCE=1 {RESTART}", "2 of 3 pods ready")
        until("the new pod", lambda: len(tags()) == 3)
        assert tags() == expected.split()
        report(index, ready=True)
        until("the budget's count", lambda: get("pdb duet")["status"]["disruptionsAllowed"] == 1)
        until("the controller's count", lambda: get("statefulset duet")["status"]["availableReplicas"] == 3)
    assert "up to date" in sh(RESTART)


def keep_the_nodes():
    sh(f"{UPGRADE} --set 'nodes={{1,4,3,5}}'")
    files = get("configmap duet")["data"]
    sh(f"{UPGRADE} --set image.tag=next")
    assert get("configmap duet")["data"] == files and get("statefulset duet")["spec"]["replicas"] == 4
    refused(f"{UPGRADE} --set 'nodes={{1,2,3,5}}'", "pod 2 cannot become an earlier node")
    refused(f"{UPGRADE} --set 'nodes={{1,4,3}}'", "duet node remove")
    sh(f"{UPGRADE} --set 'nodes={{1,4,3}}' --set removed=5")


def renew_certificates():
    sh(f"{RENEW} | kubectl apply --filename -")
    Path("second.pem").write_bytes(base64.b64decode(get("secret duet-nodes")["data"]["pod-2.pem"]))
    assert sh("openssl x509 -in second.pem -noout -subject").endswith("node 4\n")
    refused(f"NODES='1 2 3' {RENEW}", "node 4 would lose its certificate")
    refused(f"mkdir other && cd other && {RENEW}", "has an authority already")
    refused(f"cd other && duet pki init --cluster duet && {RENEW}", "does not trust")


def take_zones_from_machines():
    label = "topology.kubernetes.io/zone"
    machine = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "machine", "labels": {label: "paris"}}}
    sh(f"echo '{json.dumps(machine)}' | kubectl create --filename -")
    until("the machine", lambda: get("nodes")["items"])
    target = {"kind": "Node", "name": "machine"}
    binding = json.dumps({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "duet-1"}, "target": target})
    sh(f"echo '{binding}' | kubectl create --raw /api/v1/namespaces/default/pods/duet-1/binding --filename -")
    bound = get("pod duet-1")
    [variable] = [one for one in bound["spec"]["containers"][0]["env"] if one["name"] == "DUETD_ZONE"]
    assert variable["valueFrom"]["fieldRef"]["fieldPath"] == f"metadata.labels['{label}']"
    assert bound["metadata"]["labels"][label] == "paris"

    sh(f"{UPGRADE} --set 'zones={{a,b,c}}'")
    assert 'zone = "b"' in get("configmap duet")["data"]["2.toml"]
    assert "DUETD_ZONE" not in json.dumps(get("statefulset duet")["spec"])


with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
    os.chdir(folder)
    os.environ.update(KUBECONFIG=f"{folder}/config", KUBECACHEDIR=f"{folder}/cache", NAMESPACE="")
    try:
        start_kubernetes()
        sh(f"{RENEW} | kubectl apply --filename -")
        upgrade_with_a_pod_down()
        keep_the_nodes()
        renew_certificates()
        take_zones_from_machines()
        end_rolling_updates_as_the_manual_says()
    except BaseException:
        for log in Path(folder).glob("*.log"):
            print(f"--- {log.name}", *log.read_text().splitlines()[-5:], sep="\n")
        raise
