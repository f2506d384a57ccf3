#!/bin/bash
# machine-disk.sh ROOT FOLDER RESOLV-CONF HOSTS: makes of a root folder (scripts/lab/root-directory.sh) the disk of
# a machine that boots: FOLDER gets disk, kernel, initrd, and the key that opens it by ssh as root; also words for
# the kernel where it needs some.
# scripts/lab/machines.ts calls it in a mount namespace of its own; the root folder stays as it is.
set -euo pipefail
root=$1 folder=$2 resolv=$3 hosts=$4
ssh-keygen -q -t ed25519 -N '' -C machine -f "$folder/key"

layers=$folder/layers new=$folder/layers/merged
mkdir "$layers"
mount -t tmpfs tmpfs "$layers"
mkdir "$layers/upper" "$layers/work" "$new"
# One device for all files: who labels them stays on one.
mount -t overlay overlay "$new" -o "lowerdir=$root,upperdir=$layers/upper,workdir=$layers/work,xino=on"

cp "$new"/boot/vmlinuz-* "$folder/kernel"
cp "$new"/boot/initrd.img-* "$folder/initrd"
echo machine >"$new/etc/hostname"
rm -f "$new/etc/resolv.conf" # It may be a link.
cp "$resolv" "$new/etc/resolv.conf"
cp "$hosts" "$new/etc/hosts"
echo '/dev/vda / ext4 defaults 0 0' >"$new/etc/fstab"
install -d -m 700 "$new/root/.ssh"
cp "$folder/key.pub" "$new/root/.ssh/authorized_keys"

# The network card's last byte is the machine's number, and so its address's: all machines of a kind go on
# from one saved state, and each gets its card after that.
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
