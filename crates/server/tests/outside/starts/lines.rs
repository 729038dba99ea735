//! What distributions write, with `{node}` for the machine's address and `{pki}` for the folder of certificates.

/// `/etc/kubernetes/manifests/etcd.yaml`
pub const KUBEADM: &str = "
    --advertise-client-urls=https://{node}:{client}
    --cert-file={pki}/server.crt
    --client-cert-auth=true
    --data-dir={dir}/etcd
    --feature-gates=InitialCorruptCheck=true
    --initial-advertise-peer-urls=https://{node}:{peer}
    --initial-cluster=control-plane=https://{node}:{peer}
    --key-file={pki}/server.key
    --listen-client-urls=https://127.0.0.1:{client},https://{node}:{client}
    --listen-metrics-urls=http://127.0.0.1:{metrics}
    --listen-peer-urls=https://{node}:{peer}
    --name=control-plane
    --peer-cert-file={pki}/server.crt
    --peer-client-cert-auth=true
    --peer-key-file={pki}/server.key
    --peer-trusted-ca-file={pki}/ca.crt
    --snapshot-count=10000
    --trusted-ca-file={pki}/ca.crt
    --watch-progress-notify-interval=5s";

pub const KUBEADM_IPV6: &str = "
    --advertise-client-urls=https://[::1]:{client}
    --cert-file={pki}/server.crt
    --client-cert-auth=true
    --data-dir={dir}/etcd
    --feature-gates=InitialCorruptCheck=true
    --initial-advertise-peer-urls=https://[::1]:{peer}
    --initial-cluster=control-plane=https://[::1]:{peer}
    --key-file={pki}/server.key
    --listen-client-urls=https://[::1]:{client}
    --listen-metrics-urls=http://[::1]:{metrics}
    --listen-peer-urls=https://[::1]:{peer}
    --name=control-plane
    --peer-cert-file={pki}/server.crt
    --peer-client-cert-auth=true
    --peer-key-file={pki}/server.key
    --peer-trusted-ca-file={pki}/ca.crt
    --snapshot-count=10000
    --trusted-ca-file={pki}/ca.crt
    --watch-progress-notify-interval=5s";

/// What `kubeadm join` writes on another machine, with `{cluster}` as the members' list says it after the learner was added.
pub const KUBEADM_JOIN: &str = "
    --advertise-client-urls=https://{node}:{client}
    --cert-file={pki}/server.crt
    --client-cert-auth=true
    --data-dir={dir}/etcd
    --feature-gates=InitialCorruptCheck=true
    --initial-advertise-peer-urls=https://{node}:{peer}
    --initial-cluster={cluster}
    --initial-cluster-state=existing
    --key-file={pki}/server.key
    --listen-client-urls=https://127.0.0.1:{client},https://{node}:{client}
    --listen-metrics-urls=http://127.0.0.1:{metrics}
    --listen-peer-urls=https://{node}:{peer}
    --name={name}
    --peer-cert-file={pki}/server.crt
    --peer-client-cert-auth=true
    --peer-key-file={pki}/server.key
    --peer-trusted-ca-file={pki}/ca.crt
    --snapshot-count=10000
    --trusted-ca-file={pki}/ca.crt
    --watch-progress-notify-interval=5s";

/// With the flags that etcd 3.5 has.
pub const KUBEADM_1_33: &str = "
    --advertise-client-urls=https://{node}:{client}
    --cert-file={pki}/server.crt
    --client-cert-auth=true
    --data-dir={dir}/etcd
    --experimental-initial-corrupt-check=true
    --experimental-watch-progress-notify-interval=5s
    --initial-advertise-peer-urls=https://{node}:{peer}
    --initial-cluster=control-plane=https://{node}:{peer}
    --key-file={pki}/server.key
    --listen-client-urls=https://127.0.0.1:{client},https://{node}:{client}
    --listen-metrics-urls=http://127.0.0.1:{metrics}
    --listen-peer-urls=https://{node}:{peer}
    --name=control-plane
    --peer-cert-file={pki}/server.crt
    --peer-client-cert-auth=true
    --peer-key-file={pki}/server.key
    --peer-trusted-ca-file={pki}/ca.crt
    --snapshot-count=10000
    --trusted-ca-file={pki}/ca.crt";

/// `/var/lib/rancher/rke2/server/db/etcd/config`
pub const RKE2: &str = "
advertise-client-urls: https://{node}:{client}
client-transport-security:
  cert-file: {pki}/server.crt
  client-cert-auth: true
  key-file: {pki}/server.key
  trusted-ca-file: {pki}/ca.crt
data-dir: {dir}/etcd
election-timeout: 5000
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
heartbeat-interval: 500
initial-advertise-peer-urls: https://{node}:{peer}
initial-cluster: node-cc2fa5e4=https://{node}:{peer}
initial-cluster-state: new
listen-client-http-urls: https://127.0.0.1:{http}
listen-client-urls: https://127.0.0.1:{client},https://{node}:{client}
listen-metrics-urls: http://127.0.0.1:{metrics}
listen-peer-urls: https://127.0.0.1:{peer},https://{node}:{peer}
log-outputs:
- stderr
logger: zap
name: node-cc2fa5e4
peer-transport-security:
  cert-file: {pki}/server.crt
  client-cert-auth: true
  key-file: {pki}/server.key
  trusted-ca-file: {pki}/ca.crt
snapshot-count: 10000
watch-progress-notify-interval: 5000000000
";

/// `/var/lib/rancher/k3s/server/db/etcd/config`, as JSON, which is YAML too.
pub const K3S: &str = r#"{
  "advertise-client-urls": "https://{node}:{client}",
  "client-transport-security": {
    "cert-file": "{pki}/server.crt",
    "client-cert-auth": true,
    "key-file": "{pki}/server.key",
    "trusted-ca-file": "{pki}/ca.crt"
  },
  "data-dir": "{dir}/etcd",
  "election-timeout": 5000,
  "heartbeat-interval": 500,
  "initial-advertise-peer-urls": "https://{node}:{peer}",
  "initial-cluster": "server-0-1d2c=https://{node}:{peer}",
  "initial-cluster-state": "new",
  "listen-client-http-urls": "https://127.0.0.1:{http}",
  "listen-client-urls": "https://127.0.0.1:{client},https://{node}:{client}",
  "listen-metrics-urls": "http://127.0.0.1:{metrics}",
  "listen-peer-urls": "https://127.0.0.1:{peer},https://{node}:{peer}",
  "log-outputs": ["stderr"],
  "logger": "zap",
  "name": "server-0-1d2c",
  "peer-transport-security": {
    "cert-file": "{pki}/server.crt",
    "client-cert-auth": true,
    "key-file": "{pki}/server.key",
    "trusted-ca-file": "{pki}/ca.crt"
  },
  "snapshot-count": 10000
}"#;

pub const VCLUSTER: &str = "
    --cert-file={pki}/server.crt
    --client-cert-auth=true
    --data-dir={dir}/etcd
    --advertise-client-urls=https://{node}:{client}
    --initial-advertise-peer-urls=https://{node}:{peer}
    --initial-cluster=vcluster-etcd-0=https://{node}:{peer}
    --initial-cluster-token=vcluster
    --initial-cluster-state=new
    --listen-client-urls=https://0.0.0.0:{client}
    --listen-metrics-urls=http://0.0.0.0:{metrics}
    --listen-peer-urls=https://0.0.0.0:{peer}
    --key-file={pki}/server.key
    --name=vcluster-etcd-0
    --peer-cert-file={pki}/server.crt
    --peer-client-cert-auth=true
    --peer-key-file={pki}/server.key
    --peer-trusted-ca-file={pki}/ca.crt
    --snapshot-count=10000
    --trusted-ca-file={pki}/ca.crt";

pub const CONTAINER: &str = "
    --name s1
    --data-dir {dir}/etcd-data
    --listen-client-urls http://0.0.0.0:{client}
    --advertise-client-urls http://0.0.0.0:{client}
    --listen-peer-urls http://0.0.0.0:{peer}
    --initial-advertise-peer-urls http://0.0.0.0:{peer}
    --initial-cluster s1=http://0.0.0.0:{peer}
    --initial-cluster-token tkn
    --initial-cluster-state new
    --log-level info
    --logger zap
    --log-outputs stderr";

pub const CI: &str = "
    --data-dir={dir}/etcd
    --unsafe-no-fsync
    --listen-client-urls=http://127.0.0.1:{client}
    --advertise-client-urls=http://127.0.0.1:{client}
    --listen-peer-urls=http://127.0.0.1:{peer}
    --log-level=warn";

/// The environment of `etcd-pod.yaml`, and the script in it.
pub const OPENSHIFT: (&str, &str) = (
    "ETCD_CIPHER_SUITES=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,\
     TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,\
     TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256
    ETCD_DATA_DIR={dir}/etcd
    ETCD_ELECTION_TIMEOUT=1000
    ETCD_ENABLE_PPROF=true
    ETCD_EXPERIMENTAL_MAX_LEARNERS=3
    ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION=200ms
    ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL=5s
    ETCD_HEARTBEAT_INTERVAL=100
    ETCD_INITIAL_CLUSTER=master-0=https://{node}:{peer}
    ETCD_INITIAL_CLUSTER_STATE=new
    ETCD_NAME=master-0
    ETCD_QUOTA_BACKEND_BYTES=8589934592
    ETCD_SOCKET_REUSE_ADDRESS=true
    ETCD_TLS_MIN_VERSION=TLS1.2",
    "
    --logger=zap
    --log-level=info
    --experimental-initial-corrupt-check=true
    --snapshot-count=10000
    --initial-advertise-peer-urls=https://{node}:{peer}
    --cert-file={pki}/server.crt
    --key-file={pki}/server.key
    --trusted-ca-file={pki}/ca.crt
    --client-cert-auth=true
    --peer-cert-file={pki}/server.crt
    --peer-key-file={pki}/server.key
    --peer-trusted-ca-file={pki}/ca.crt
    --peer-client-cert-auth=true
    --advertise-client-urls=https://{node}:{client}
    --listen-client-urls=https://0.0.0.0:{client},unixs://{node}:0
    --listen-peer-urls=https://0.0.0.0:{peer}
    --metrics=extensive
    --listen-metrics-urls=https://0.0.0.0:{metrics}",
);

/// The `Procfile` in etcd's repository.
pub const PROCFILE: &str = "
    --data-dir={dir}/infra1.etcd
    --name infra1
    --listen-client-urls http://127.0.0.1:{client}
    --advertise-client-urls http://127.0.0.1:{client}
    --listen-peer-urls http://127.0.0.1:{peer}
    --initial-advertise-peer-urls http://127.0.0.1:{peer}
    --initial-cluster-token etcd-cluster-1
    --initial-cluster infra1=http://127.0.0.1:{peer}
    --initial-cluster-state new
    --enable-pprof
    --logger=zap
    --log-outputs=stderr";

/// Gardener's: what etcd-druid puts into the configuration, as its wrapper hands it on.
pub const DRUID: &str = "
name: etcd-main-0
data-dir: {dir}/new.etcd
metrics: basic
snapshot-count: 10000
enable-grpc-gateway: false
quota-backend-bytes: 8589934592
initial-cluster-token: etcd-cluster
initial-cluster-state: new
initial-cluster: etcd-main-0=https://{node}:{peer}
auto-compaction-mode: periodic
auto-compaction-retention: 30m
listen-peer-urls: https://0.0.0.0:{peer}
listen-client-urls: https://0.0.0.0:{client}
initial-advertise-peer-urls: https://{node}:{peer}
advertise-client-urls: https://{node}:{client}
client-transport-security:
  cert-file: {pki}/server.crt
  key-file: {pki}/server.key
  client-cert-auth: true
  trusted-ca-file: {pki}/ca.crt
  auto-tls: false
peer-transport-security:
  cert-file: {pki}/server.crt
  key-file: {pki}/server.key
  client-cert-auth: true
  trusted-ca-file: {pki}/ca.crt
  auto-tls: false
next-cluster-version-compatible: true
";

/// The first machine of a cluster.
pub const TALOS: &str = "
    --name=talos-cp-1
    --auto-tls=false
    --peer-auto-tls=false
    --data-dir={dir}/etcd
    --listen-peer-urls=https://{node}:{peer}
    --listen-client-urls=https://{node}:{client},https://127.0.0.1:{client}
    --client-cert-auth=true
    --cert-file={pki}/server.crt
    --key-file={pki}/server.key
    --trusted-ca-file={pki}/ca.crt
    --peer-client-cert-auth=true
    --peer-cert-file={pki}/server.crt
    --peer-key-file={pki}/server.key
    --peer-trusted-ca-file={pki}/ca.crt
    --experimental-initial-corrupt-check=true
    --experimental-watch-progress-notify-interval=5s
    --experimental-compact-hash-check-enabled=true
    --auto-compaction-mode=periodic
    --auto-compaction-retention=5m
    --initial-cluster-state=new
    --initial-cluster=talos-cp-1=https://{node}:{peer}
    --initial-advertise-peer-urls=https://{node}:{peer}
    --advertise-client-urls=https://{node}:{client}";

/// `/etc/etcd.env`
pub const KUBESPRAY: &str = "
    ETCD_DATA_DIR={dir}/etcd
    ETCD_ADVERTISE_CLIENT_URLS=https://{node}:{client}
    ETCD_INITIAL_ADVERTISE_PEER_URLS=https://{node}:{peer}
    ETCD_INITIAL_CLUSTER_STATE=new
    ETCD_METRICS=basic
    ETCD_LISTEN_CLIENT_URLS=https://{node}:{client},https://127.0.0.1:{client}
    ETCD_ELECTION_TIMEOUT=5000
    ETCD_HEARTBEAT_INTERVAL=250
    ETCD_INITIAL_CLUSTER_TOKEN=k8s_etcd
    ETCD_LISTEN_PEER_URLS=https://{node}:{peer}
    ETCD_NAME=etcd1
    ETCD_PROXY=off
    ETCD_INITIAL_CLUSTER=etcd1=https://{node}:{peer}
    ETCD_AUTO_COMPACTION_RETENTION=8
    ETCD_SNAPSHOT_COUNT=10000
    ETCD_TRUSTED_CA_FILE={pki}/ca.crt
    ETCD_CERT_FILE={pki}/server.crt
    ETCD_KEY_FILE={pki}/server.key
    ETCD_CLIENT_CERT_AUTH=true
    ETCD_PEER_TRUSTED_CA_FILE={pki}/ca.crt
    ETCD_PEER_CERT_FILE={pki}/server.crt
    ETCD_PEER_KEY_FILE={pki}/server.key
    ETCD_PEER_CLIENT_CERT_AUTH=True";

pub const KAMAJI: &str = "
    --data-dir={dir}/etcd
    --name=etcd-0
    --initial-cluster-state=new
    --initial-cluster=etcd-0=https://{node}:{peer}
    --initial-advertise-peer-urls=https://{node}:{peer}
    --advertise-client-urls=https://{node}:{client}
    --initial-cluster-token=kamaji
    --listen-client-urls=https://0.0.0.0:{client}
    --listen-metrics-urls=http://0.0.0.0:{metrics}
    --listen-peer-urls=https://0.0.0.0:{peer}
    --client-cert-auth=true
    --peer-client-cert-auth=true
    --trusted-ca-file={pki}/ca.crt
    --cert-file={pki}/server.crt
    --key-file={pki}/server.key
    --peer-trusted-ca-file={pki}/ca.crt
    --peer-cert-file={pki}/server.crt
    --peer-key-file={pki}/server.key
    --auto-compaction-mode=periodic
    --auto-compaction-retention=5m
    --snapshot-count=10000
    --quota-backend-bytes=8589934592";

/// Of Bitnami's chart, with tokens that the key of its secret signs.
pub const BITNAMI: &str = "
    ETCDCTL_API=3
    ETCD_ON_K8S=yes
    ETCD_START_FROM_SNAPSHOT=no
    ETCD_DISASTER_RECOVERY=no
    ETCD_NAME=etcd-0
    ETCD_DATA_DIR={dir}/data
    ETCD_LOG_LEVEL=info
    ETCD_AUTH_TOKEN=jwt,priv-key={pki}/token.pem,sign-method=RS256,ttl=10m
    ETCD_ADVERTISE_CLIENT_URLS=http://{node}:{client},http://127.0.0.1:{client}
    ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:{client}
    ETCD_INITIAL_ADVERTISE_PEER_URLS=http://{node}:{peer}
    ETCD_LISTEN_PEER_URLS=http://0.0.0.0:{peer}
    ETCD_AUTO_COMPACTION_MODE=periodic
    ETCD_AUTO_COMPACTION_RETENTION=10h
    ETCD_INITIAL_CLUSTER_TOKEN=etcd-cluster-k8s
    ETCD_INITIAL_CLUSTER_STATE=new
    ETCD_INITIAL_CLUSTER=etcd-0=http://{node}:{peer}";
