#!/usr/bin/env bash
# Tests the package's units and doctor under cgroup v2. It runs in the virtual machine, beside the package.
set -uo pipefail
if ! grep -qw dolmen_vm=1 /proc/cmdline; then
    echo "this is not the virtual machine of \`cargo xtask vm units\`" >&2
    exit 1
fi
exec &>/dev/console
cd /srv || exit

GROUP=/sys/fs/cgroup/system.slice/dolmen.service

# check FUNCTION: shows its commands and their output only if one of them fails.
check() {
    (
        set -ex
        "$1"
    ) &>check.log
    # Inside a condition, `set -e` would have no effect.
    local status=$?
    if ((status == 0)); then
        echo "ok: $1"
    else
        tail -n 40 check.log
        journalctl --no-pager -n 20 -u 'dolmen*'
        echo "FAILED: $1"
    fi
}

# eventually COMMAND...: tries for a minute.
eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 5
    done
}

main_process() { systemctl show --value -p MainPID dolmen; }
has_key() { [[ $(dolmen ctl get key --print-value-only) == value ]]; }
has_restarted() { [[ $(main_process) != "$1" ]] && has_key; }

# configure SETTING...: replaces the unit's drop-in, and restarts it.
configure() {
    mkdir -p /etc/systemd/system/dolmen.service.d
    printf '%s\n' '[Service]' "$@" >/etc/systemd/system/dolmen.service.d/test.conf
    systemctl daemon-reload
    systemctl reset-failed dolmen
    systemctl restart --no-block dolmen
    sleep 3
}

# finds STATUS CHECK PATTERN: whether doctor has such a finding.
finds() {
    dolmen doctor -w json >doctor.json || true
    jq -c '.findings[] | select(.status == "warn" or .status == "fail")' doctor.json
    jq -e --arg status "$1" --arg check "$2" --arg pattern "$3" \
        'any(.findings[]; .status == $status and (.check | startswith($check)) and (tostring | test($pattern)))' doctor.json
}

# in_group COMMAND: runs it in the member's cgroup, as the first choice of the OOM killer, like a backup drill.
in_group() {
    sh -c "echo \$\$ >$GROUP/cgroup.procs && echo 1000 >/proc/self/oom_score_adj && exec $1"
}

exhaust_memory() {
    local status=0
    in_group 'tail /dev/zero' || status=$?
    ((status == 137))
}

the_machine_has_cgroup_v2() {
    [[ $(stat -f -c %T /sys/fs/cgroup) == cgroup2fs ]]
}

the_member_starts_and_is_healthy() {
    dpkg -i ./*.deb
    systemctl start dolmen
    dolmen ctl put key value
    has_key
    dolmen doctor
}

a_shadow_follows_it() {
    echo ETCDCTL_ENDPOINTS=http://127.0.0.1:2379 >>/etc/default/dolmen-shadow
    systemctl start dolmen-shadow
    ETCDCTL_ENDPOINTS=127.0.0.1:12379 eventually has_key
    systemctl stop dolmen-shadow
}

the_member_knows_its_memory_limit() {
    configure MemoryMax=200M
    eventually finds pass machine.memory '210 MB'
}

the_member_survives_the_oom_kill_of_another_process() {
    local before
    before=$(main_process)
    exhaust_memory
    sleep 10
    [[ $(main_process) == "$before" ]]
    has_key
}

without_the_oom_policy_it_restarts() {
    configure MemoryMax=200M OOMPolicy=stop
    eventually has_key
    local before
    before=$(main_process)
    exhaust_memory
    eventually has_restarted "$before"
}

doctor_names_a_cpu_limit() {
    configure CPUQuota=10%
    eventually has_key
    in_group 'sh -c "while :; do :; done"' &
    eventually finds warn machine.cpu 'hits its CPU limit'
}

doctor_names_a_memory_limit_that_kills() {
    configure MemoryMax=2M
    eventually finds fail reach.local 'memory limit'
}

the_data_has_stayed() {
    configure
    eventually has_key
}

check the_machine_has_cgroup_v2
check the_member_starts_and_is_healthy
check a_shadow_follows_it
check the_member_knows_its_memory_limit
check the_member_survives_the_oom_kill_of_another_process
check without_the_oom_policy_it_restarts
check doctor_names_a_cpu_limit
check doctor_names_a_memory_limit_that_kills
check the_data_has_stayed
echo "all checks have run"
