#!/bin/busybox sh
# shellcheck shell=dash
# Process 1 of the virtual machine, until Debian's systemd on its disk takes over. The files of /payload go to /srv.
set -e
/bin/busybox --install -s /bin
export PATH=/bin
mount -t devtmpfs devtmpfs /dev
grep virtio /etc/modules | while read -r module; do
    insmod "/lib/$module.ko"
done
mkdir /debian
until [ -e /dev/vda ]; do
    sleep 0.1
done
mount -t ext4 /dev/vda /debian
cp /payload/* /debian/srv
exec switch_root /debian /lib/systemd/systemd
