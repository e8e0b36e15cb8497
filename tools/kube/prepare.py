"""Writes everything the test cluster's processes read: certificates, kubeconfigs, argument files, configuration."""

import base64
import datetime
import ipaddress
import json
import pathlib
import secrets
import shutil
import sys

import yaml
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from tools.kube import network

HERE = pathlib.Path(__file__).resolve().parent
NOW = datetime.datetime.now(datetime.UTC)


class CA:
    def __init__(self, directory):
        self.dir = directory
        directory.mkdir(parents=True, exist_ok=True)
        self.key = ec.generate_private_key(ec.SECP256R1())
        self.key_id = x509.SubjectKeyIdentifier.from_public_key(self.key.public_key())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "kubernetes-ca")])
        self.cert = (
            self._builder(name, name, self.key.public_key())
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(x509.KeyUsage(True, False, False, False, False, True, True, False, False), critical=True)
            .add_extension(self.key_id, critical=False)
            .sign(self.key, hashes.SHA256())
        )
        self._write("ca", self.key, self.cert)

    @staticmethod
    def _builder(subject, issuer, public_key):
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(issuer)
            .public_key(public_key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(NOW - datetime.timedelta(hours=1))
            .not_valid_after(NOW + datetime.timedelta(days=30))
        )

    def _write(self, name, key, cert):
        (self.dir / f"{name}.key").write_bytes(
            key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
        )
        (self.dir / f"{name}.crt").write_bytes(cert.public_bytes(serialization.Encoding.PEM))

    def issue(self, file, cn, org=None, sans=()):
        key = ec.generate_private_key(ec.SECP256R1())
        attrs = ([x509.NameAttribute(NameOID.ORGANIZATION_NAME, org)] if org else []) + [
            x509.NameAttribute(NameOID.COMMON_NAME, cn)
        ]
        usage = [ExtendedKeyUsageOID.CLIENT_AUTH] + ([ExtendedKeyUsageOID.SERVER_AUTH] if sans else [])
        b = self._builder(x509.Name(attrs), self.cert.subject, key.public_key())
        issuer = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(self.key_id)
        b = b.add_extension(issuer, critical=False)  # Python refuses a certificate without
        b = b.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        b = b.add_extension(x509.ExtendedKeyUsage(usage), critical=False)
        if sans:
            names = []
            for s in sans:
                try:
                    names.append(x509.IPAddress(ipaddress.ip_address(s)))
                except ValueError:
                    names.append(x509.DNSName(s))
            b = b.add_extension(x509.SubjectAlternativeName(names), critical=False)
        self._write(file, key, b.sign(self.key, hashes.SHA256()))


def kubeconfig(path, server, pki, user=None, token=None):
    def b64(f):
        return base64.b64encode((pki / f).read_bytes()).decode()

    cred = (
        {"token": token}
        if token
        else {"client-certificate-data": b64(f"{user}.crt"), "client-key-data": b64(f"{user}.key")}
    )
    path.write_text(
        yaml.safe_dump(
            {
                "apiVersion": "v1",
                "kind": "Config",
                "current-context": "kt",
                "clusters": [
                    {"name": "kt", "cluster": {"server": server, "certificate-authority-data": b64("ca.crt")}}
                ],
                "users": [{"name": "u", "user": cred}],
                "contexts": [{"name": "kt", "context": {"cluster": "kt", "user": "u"}}],
            }
        )
    )


def fill(template, directory, **values):
    """Copies a file of this directory, and replaces each @NAME@ in it with its value."""
    text = (HERE / template).read_text()
    for name, value in values.items():
        text = text.replace(f"@{name}@", str(value))
    (directory / template).write_text(text)


def prepare(d, nodes, dns_seconds=1, ip_families="ipv4", store_flags=()):
    """`dns_seconds`: how long a name is remembered, and how long its absence. Real clusters have 30.

    If `store_flags` are given, kube-apiserver uses the store that they name, and node 0 starts no etcd.
    """
    d = pathlib.Path(d).resolve()
    d.mkdir(parents=True, exist_ok=True)
    families = network.parse(ip_families)
    control_plane = families[0].node(0)
    pki = d / "pki"
    ca = CA(pki)
    ca.issue(
        "apiserver",
        "kube-apiserver",
        sans=[
            "kubernetes",
            "kubernetes.default",
            "kubernetes.default.svc",
            "kubernetes.default.svc.cluster.local",
            "localhost",
            "127.0.0.1",
            families[0].api_service,
            control_plane,
        ],
    )
    ca.issue("apiserver-kubelet", "kube-apiserver-kubelet-client", "system:masters")
    for n in range(nodes):
        ca.issue(f"kubelet-{n}", f"kt-{n}", sans=[f"kt-{n}", *(one.node(n) for one in families)])
        ca.issue(f"kubelet-client-{n}", f"system:node:kt-{n}", "system:nodes")
    ca.issue("kcm", "system:kube-controller-manager")
    ca.issue("scheduler", "system:kube-scheduler")
    ca.issue("kube-proxy", "system:kube-proxy")
    ca.issue("coredns", "coredns", "system:masters")
    sa = rsa.generate_private_key(65537, 2048)
    (pki / "sa.key").write_bytes(
        sa.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    (pki / "sa.pub").write_bytes(
        sa.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    )
    token = secrets.token_hex(16)
    (d / "tokens.csv").write_text(f'{token},admin,admin,"system:masters"\n')
    server = f"https://{network.host_port(control_plane, 6443)}"
    (d / "server").write_text(server)
    (d / "host.ip").write_text(network.host_commands(families))
    for user in ("kcm", "scheduler", "kube-proxy", "coredns"):
        kubeconfig(d / f"{user}.kubeconfig", server, pki, user)
    kubeconfig(d / "admin.kubeconfig", server, pki, token=token)
    (d / "resolv.conf").write_text(f"nameserver {control_plane}\n")
    for f in ("containerd.toml", "audit.yaml"):
        shutil.copy(HERE / f, d / f)
    fill("Corefile", d, DNS_SECONDS=dns_seconds, CONTROL_PLANE=control_plane)
    for n in range(nodes):
        node = d / f"node-{n}"
        node.mkdir(exist_ok=True)
        kubeconfig(node / "kubelet.kubeconfig", server, pki, f"kubelet-client-{n}")
        (node / "node.ip").write_text(network.node_commands(families, n))
        fill("kubelet.yaml", node, KT_DIR=d, N=n, CONTROL_PLANE=control_plane)
        fill("kube-proxy.yaml", node, KT_DIR=d, N=n, PODS=",".join(one.pods for one in families))
        ranges = [[{"subnet": one.pods_of_node.format(n)}] for one in families]
        routes = [{"dst": one.everything} for one in families]
        fill("10-kt.conflist", node, POD_RANGES=json.dumps(ranges), POD_ROUTES=json.dumps(routes))
        node_ips = ",".join(one.node(n) for one in families)
        (node / "kubelet.args").write_text(
            f"--config={node}/kubelet.yaml --kubeconfig={node}/kubelet.kubeconfig --root-dir=/var/lib/kubelet "
            f"--cert-dir={node}/pki --hostname-override=kt-{n} --node-ip={node_ips} "
            f"--node-labels=topology.kubernetes.io/zone=zone-{n} --v=1"
        )
    services = ",".join(one.services for one in families)
    store = " ".join(store_flags) or "--etcd-servers=http://127.0.0.1:2379"
    args = {
        "etcd": f"""--name=kt --data-dir={d}/etcd --listen-client-urls=http://127.0.0.1:2379
            --advertise-client-urls=http://127.0.0.1:2379
            --listen-peer-urls=http://127.0.0.1:2380 --initial-advertise-peer-urls=http://127.0.0.1:2380
            --initial-cluster=kt=http://127.0.0.1:2380 --unsafe-no-fsync --log-level=warn""",
        "apiserver": f"""{store} --bind-address={control_plane} --secure-port=6443
            --advertise-address={control_plane} --service-cluster-ip-range={services} --allow-privileged=true
            --authorization-mode=Node,RBAC --enable-admission-plugins=NodeRestriction --client-ca-file={pki}/ca.crt
            --tls-cert-file={pki}/apiserver.crt --tls-private-key-file={pki}/apiserver.key
            --service-account-issuer=https://kubernetes.default.svc.cluster.local
            --service-account-key-file={pki}/sa.pub --service-account-signing-key-file={pki}/sa.key
            --kubelet-client-certificate={pki}/apiserver-kubelet.crt
            --kubelet-client-key={pki}/apiserver-kubelet.key --kubelet-certificate-authority={pki}/ca.crt
            --kubelet-preferred-address-types=InternalIP --token-auth-file={d}/tokens.csv --profiling=false --v=1
            --audit-policy-file={d}/audit.yaml --audit-log-path={d}/audit.log --audit-log-maxsize=1000""",
        "kcm": f"""--kubeconfig={d}/kcm.kubeconfig --leader-elect=false --use-service-account-credentials=true
            --service-account-private-key-file={pki}/sa.key --root-ca-file={pki}/ca.crt
            --cluster-signing-cert-file={pki}/ca.crt --cluster-signing-key-file={pki}/ca.key
            --node-monitor-grace-period=24s --bind-address=127.0.0.1""",
        "scheduler": f"--kubeconfig={d}/scheduler.kubeconfig --leader-elect=false --bind-address=127.0.0.1",
    }
    if store_flags:
        del args["etcd"]
    for n, a in args.items():
        (d / f"{n}.args").write_text(" ".join(a.split()))
    (d / "images").mkdir(exist_ok=True)


if __name__ == "__main__":
    prepare(sys.argv[1], int(sys.argv[2]))
