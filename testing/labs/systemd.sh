#!/usr/bin/env bash
# Disposable Debian 12 machines with a real systemd, each in its own namespaces. See README.md.
set -euo pipefail
umask 022
export PATH=$PATH:/usr/sbin:/sbin
# shellcheck source-path=SCRIPTDIR source=common.sh
. "$(dirname "$(realpath "$0")")/common.sh"

usage() {
    cat >&2 <<'END'
usage: systemd.sh LAB COMMAND

LAB is a folder for the lab's state. Its machines are m1 to m9, at 10.0.0.1 to 10.0.0.9.

  up MACHINE...                 boot; a new machine is a fresh Debian
  run MACHINE COMMAND...        run a command as root, in /root
  copy MACHINE FILE... FOLDER   copy files or folders into the machine
  reboot MACHINE...             shut down, and boot
  down MACHINE...               shut down; the files stay
  kill MACHINE...               kill all processes; the files stay
  destroy                       kill all machines, and delete the lab
  image                         print the folder with the files of a fresh machine
END
    exit 2
}

# Builds the image unless it is there. Other labs wait for it.
fetch_image() (
    mkdir -p "${image%/*}"
    exec 9>"$image.lock"
    flock 9
    [[ ! -d $image ]] || return 0
    command -v apt-get >/dev/null || fail "apt-get is missing: the image is built on Debian or Ubuntu"
    command -v wget >/dev/null || fail "wget is missing: install wget"
    [[ -e /usr/share/keyrings/debian-archive-keyring.gpg ]] || fail "Debian's keys are missing: install debian-archive-keyring"
    echo "${0##*/}: fetching Debian into $image" >&2
    rm -rf "$image.unfinished"
    "$scripts/image.sh" "$image.unfinished" &>"$image.log" ||
        fail "cannot build the image; $image.log ends with:"$'\n'"$(tail "$image.log")"
    mv "$image.unfinished" "$image"
)

# has_booted MACHINE LAUNCHER: does not wait for services, which may wait for other machines.
has_booted() {
    local init
    [[ $(start_time "$2") ]] || fail "$1 cannot boot: $(<"$lab/$1/log")"
    runs "$2" unshare && init=$(pgrep -P "$2") && record "$1" "$init" && runs "$init" systemd &&
        (run "$1" systemctl is-active basic.target) &>/dev/null
}

boot() {
    local folder=$lab/$1
    has_ended "$1" || return 0
    remove_cgroups "$1"
    mkdir -p "$folder"/{changes,work,root}
    [[ -L $folder/image ]] || ln -s "$image" "$folder/image"
    (
        enter_cgroups "$folder/cgroups"
        exec setsid env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin \
            unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child \
            "$scripts/init.sh" "$folder" "$(pid_of switch)"
    ) </dev/null &>"$folder/log" &
    within 120 has_booted "$1" $! || fail "$1 has not booted after two minutes: $(<"$folder/log")"
}

up() {
    check_host
    fetch_image
    create_lab
    for machine; do
        boot "$machine"
    done
}

run() {
    local init
    # Until it is systemd, the first process still sees the host's files.
    if ! init=$(pid_of "$1") || ! runs "$init" systemd; then
        fail "$1 is not running: $0 $lab up $1"
    fi
    exec nsenter --target "$init" --net --mount --pid --uts --ipc --cgroup --root --wd \
        /usr/bin/setpriv --bounding-set -sys_time,-sys_module,-sys_rawio,-sys_boot \
        /usr/bin/env -i -C /root PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=/root LANG=C.UTF-8 SYSTEMD_PAGER= "${@:2}"
}

(($# >= 2)) || usage
lab=$(realpath -m "$1")
action=$2
shift 2
scripts=$(dirname "$(realpath "$0")")/systemd
cache=$(realpath -m "${CARGO_TARGET_DIR:-$scripts/../../../target}/labs")
image=$cache/debian-$(sha256sum <"$scripts/image.sh" | cut -c 1-12)
# The signal that makes systemd shut down.
power_off=RTMIN+4

case $action in
run) [[ $# -ge 2 && $1 == m[1-9] ]] ;;
copy) [[ $# -ge 3 && $1 == m[1-9] ]] ;;
destroy | image) (($# == 0)) ;;
*) [[ "$* " =~ ^(m[1-9] )+$ ]] ;;
esac || usage

case $action in
up) up "$@" ;;
run) run "$@" ;;
copy) copy "$@" ;;
reboot)
    stop "$power_off" "$@"
    up "$@"
    ;;
down) stop "$power_off" "$@" ;;
kill) stop KILL "$@" ;;
destroy) destroy ;;
image)
    fetch_image
    echo "$image"
    ;;
*) usage ;;
esac
