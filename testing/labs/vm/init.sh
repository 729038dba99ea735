#!/bin/busybox sh
# shellcheck shell=dash
# Process 1 of the virtual machine. The kernel's command line sets `seed`.
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mkdir -p /results /var
ln -s /run /var/run

while read -r module; do
    case $module in
    brd) insmod /lib/brd.ko rd_nr=6 rd_size=$((8 * 1024 * 1024)) ;;
    *) insmod "/lib/$module.ko" ;;
    esac
done </etc/modules

/bin/guest "${seed:?}" /bin/dolmen /results
echo "=== results"
tar -cz -C /results . | base64
echo "=== end"
reboot -f
