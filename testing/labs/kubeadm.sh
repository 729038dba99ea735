#!/usr/bin/env bash
# A disposable kubeadm cluster with real kubelets, each node in its own namespaces. See README.md.
set -euo pipefail
shopt -s nullglob
umask 022
export PATH=$PATH:/usr/sbin:/sbin
# shellcheck source=testing/labs/common.sh
source "$(dirname "$(realpath "$0")")/common.sh"

usage() {
    cat >&2 <<'END'
usage: kubeadm.sh LAB COMMAND

LAB is a folder for the lab's state. Its nodes are m1 to m9, at 10.0.0.1 to 10.0.0.9.

  init SERVER                   create a cluster on m1, with the program SERVER in the image of kubeadm's etcd
  join MACHINE...               add control-plane nodes
  join-worker MACHINE...        add nodes without a control plane, each with volumes of its own
  run MACHINE COMMAND...        run a command as root, in /root
  client COMMAND...             run kubectl or helm with the host's files, and m1's network and cluster
  copy MACHINE FILE... FOLDER   copy files or folders into the machine
  up MACHINE...                 boot; a new machine has a kubelet, and no cluster
  reboot MACHINE...             kill, and boot
  kill MACHINE...               kill all processes; the files stay
  disconnect MACHINE...         drop all packets to and from the other machines, until connect or the next boot
  connect MACHINE...            let them pass again
  destroy                       kill all machines, and delete the lab
  check                         say why a lab cannot start here, if so
END
    exit 2
}

check() {
    check_host
    [[ -d /sys/fs/cgroup/memory ]] || fail "it needs cgroup v1, and this host has v2"
    [[ -L /bin ]] || fail "the nodes run the programs of the host's /usr, so /bin must be a link into it"
    command -v nft >/dev/null || fail "nft is missing: install nftables"
    unshare --net nft add table lab || fail "the kernel lacks nftables"
    [[ -d /proc/sys/net/bridge ]] || fail "the kernel does not filter bridges: modprobe br_netfilter"
    [[ ! -d $tools ]] || return 0
    command -v apt-get >/dev/null || fail "apt-get is missing: containerd comes from Debian"
    command -v micromamba >/dev/null || fail "micromamba is missing: Kubernetes comes from conda-forge"
}

# Fetches the programs and builds the images, unless they are there. Other labs wait for it.
fetch_tools() (
    mkdir -p "${tools%/*}"
    exec 9>"$tools.lock"
    flock 9
    [[ ! -d $tools ]] || return 0
    echo "kubeadm lab: fetching Kubernetes into $tools" >&2
    rm -rf "$tools.unfinished"
    "$scripts/fetch.sh" "$tools.unfinished" &>"$tools.log" ||
        fail "cannot fetch Kubernetes; $tools.log ends with:"$'\n'"$(tail "$tools.log")"
    mv "$tools.unfinished" "$tools"
)

# has_booted MACHINE LAUNCHER: does not wait for pods, which may wait for other machines.
has_booted() {
    local init
    [[ $(start_time "$2") ]] || fail "$1 cannot boot: $(<"$lab/$1/log")"
    runs "$2" unshare && init=$(pgrep -P "$2") && record "$1" "$init" && [[ -e /proc/$init/root/run/lab-booted ]]
}

boot() {
    local folder=$lab/$1
    has_ended "$1" || return 0
    remove_cgroups "$1"
    mkdir -p "$folder" "$lab/backups"
    [[ -L $folder/tools ]] || ln -s "$tools" "$folder/tools"
    (
        enter_cgroups "$folder/cgroups"
        exec setsid env -i "${environment[@]}" unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child \
            "$scripts/init.sh" "$folder" "$(pid_of switch)"
    ) </dev/null &>"$folder/log" &
    within 300 has_booted "$1" $! || fail "$1 has not booted after five minutes: $(<"$folder/log")"
}

up() {
    check
    fetch_tools
    create_lab
    for machine; do
        boot "$machine"
    done
}

# Prints the id of a machine's first process. Until that runs the services, it still sees the host's files.
running() {
    local init
    if ! init=$(pid_of "$1") || ! runs "$init" services.sh; then
        fail "$1 is not running: $0 $lab up $1"
    fi
    echo "$init"
}

run() {
    local init
    init=$(running "$1")
    exec nsenter --target "$init" --net --mount --pid --uts --ipc --cgroup --root --wd \
        /usr/bin/setpriv --bounding-set -sys_time,-sys_module,-sys_rawio,-sys_boot \
        /usr/bin/env -i -C /root "${environment[@]}" "${@:2}"
}

client() {
    local init
    init=$(running m1)
    exec nsenter --target "$init" --net \
        env -i "PATH=$lab/m1/tools/bin:$PATH" "HOME=$lab" "KUBECONFIG=$lab/m1/root/root/.kube/config" "$@"
}

# set_up MACHINE init|join|join-worker
set_up() {
    local log=$lab/$1/kubeadm.log
    [[ $2 == join-worker ]] || copy "$1" "$lab/etcd" /opt/lab
    (run "$1" /opt/lab/cluster.sh "$2") &>"$log" || fail "kubeadm $2 failed; $log ends with:"$'\n'"$(tail -n 20 "$log")"
}

init() {
    [[ -f $1 && -x $1 ]] || fail "$1 is not a program"
    [[ ! -e $lab/m1/kubeadm.log ]] || fail "there is a cluster already: $0 $lab destroy"
    up m1
    cp "$1" "$lab/etcd"
    set_up m1 init
}

join() {
    local node
    running m1 >/dev/null
    for node; do
        up "$node"
        run m1 /opt/lab/cluster.sh credentials | run "$node" tar -x -C /etc/kubernetes
        set_up "$node" join
    done
}

join_worker() {
    local node
    running m1 >/dev/null
    for node; do
        up "$node"
        run m1 /opt/lab/cluster.sh worker-credentials | run "$node" tar -x -C /etc/kubernetes
        set_up "$node" join-worker
    done
}

# set_ports SETTING MACHINE...: changes the switch's side of the links, so that the machines see no change in theirs.
set_ports() {
    local node
    for node in "${@:2}"; do
        running "$node" >/dev/null
        # shellcheck disable=SC2086 # It may hold two words.
        nsenter --target "$(pid_of switch)" --net ip link set "$node" $1
    done
}

(($# >= 2)) || usage
lab=$(realpath -m "$1")
action=$2
shift 2
scripts=$(dirname "$(realpath "$0")")/kubeadm
cache=$(realpath -m "${CARGO_TARGET_DIR:-$scripts/../../../target}/labs")
tools=$cache/kubernetes-$(cat "$scripts"/{fetch,image}.sh | sha256sum | cut -c 1-12)
environment=(PATH=/usr/local/bin:/opt/tools/bin:/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8)

case $action in
init) (($# == 1)) ;;
client) (($# >= 1)) ;;
run) [[ $# -ge 2 && $1 == m[1-9] ]] ;;
copy) [[ $# -ge 3 && $1 == m[1-9] ]] ;;
destroy | check) (($# == 0)) ;;
*) [[ "$* " =~ ^(m[1-9] )+$ ]] ;;
esac || usage

case $action in
init | join | run | client | copy | up | destroy | check) "$action" "$@" ;;
reboot)
    stop KILL "$@"
    up "$@"
    ;;
kill) stop KILL "$@" ;;
join-worker) join_worker "$@" ;;
disconnect) set_ports nomaster "$@" ;;
connect) set_ports "master switch" "$@" ;;
*) usage ;;
esac
