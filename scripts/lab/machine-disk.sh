#!/bin/bash
# Usage: machine-disk.sh ROOT DIRECTORY RESOLV-CONF HOSTS
#
# Converts a root directory (scripts/lab/root-directory.sh) to a bootable disk, without modifying the root directory.
# It writes the disk, kernel, initrd, root's SSH key and any additional kernel parameters to DIRECTORY.
# scripts/lab/machines.ts runs this script in a separate mount namespace.
set -euo pipefail
root=$1 folder=$2 resolv=$3 hosts=$4
ssh-keygen -q -t ed25519 -N '' -C machine -f "$folder/key"

layers=$folder/layers new=$folder/layers/merged
mkdir "$layers"
mount -t tmpfs tmpfs "$layers"
mkdir "$layers/upper" "$layers/work" "$new"
# xino=on gives all files the same device number, because setfiles does not cross devices.
mount -t overlay overlay "$new" -o "lowerdir=$root,upperdir=$layers/upper,workdir=$layers/work,xino=on"

cp "$new"/boot/vmlinuz-* "$folder/kernel"
cp "$new"/boot/initrd.img-* "$folder/initrd"
echo machine >"$new/etc/hostname"
rm -f "$new/etc/resolv.conf" # The file may be a symbolic link.
cp "$resolv" "$new/etc/resolv.conf"
cp "$hosts" "$new/etc/hosts"
echo '/dev/vda / ext4 defaults 0 0' >"$new/etc/fstab"
install -d -m 700 "$new/root/.ssh"
cp "$folder/key.pub" "$new/root/.ssh/authorized_keys"

# The last byte of the MAC address is the machine's number and selects its IP address. This is necessary because
# all machines of a kind resume from one snapshot, and each gets its network card afterwards.
for number in $(seq 9); do
  printf '[Match]\nMACAddress=52:54:00:00:00:0%s\n[Network]\nAddress=10.99.0.20%s/24\nGateway=10.99.0.1\n' \
    "$number" "$number" >"$new/etc/systemd/network/10-card-$number.network"
done
if [[ $(readlink "$new/usr/sbin/init") == */systemd ]]; then
  chroot "$new" systemctl enable --quiet systemd-networkd ssh
else
  echo 'ACTION=="add", SUBSYSTEM=="net", ATTR{address}=="52:54:00:00:00:0?", RUN+="/usr/local/sbin/card $name $attr{address}"' \
    >"$new/etc/udev/rules.d/90-card.rules"
  printf '#!/bin/sh\nip addr replace 10.99.0.20${2##*:0}/24 dev $1\nip link set $1 up\nip route replace default via 10.99.0.1\n' \
    >"$new/usr/local/sbin/card"
  chmod +x "$new/usr/local/sbin/card"
fi
if [ -d "$new/etc/selinux/default" ]; then
  printf 'SELINUX=enforcing\nSELINUXTYPE=default\n' >"$new/etc/selinux/config"
  chroot "$new" setfiles -F /etc/selinux/default/contexts/files/file_contexts /
  echo security=selinux >"$folder/words"
fi
mke2fs -q -t ext4 -d "$new" "$folder/disk" 8G
umount "$new" "$layers"
rmdir "$layers"
