#!/bin/bash
# Usage: arm64-disk.sh ROOT DIRECTORY RESOLV-CONF HOSTS
#
# Builds the disk of an arm64 machine with 16 kB pages, as machine-disk.sh does for x86-64. It writes the disk,
# kernel, initrd, SSH key, kernel parameters and a static busybox to DIRECTORY.
#
# The Debian release, the mirror and some tools come from the root directory ROOT. The packages are only unpacked,
# because their installation scripts cannot run on this architecture. busybox serves as init, as on a small board.
# scripts/lab/machines.ts runs this script in a separate mount namespace.
set -euo pipefail
root=$1 folder=$2 resolv=$3 hosts=$4
ssh-keygen -q -t ed25519 -N '' -C machine -f "$folder/key"

work=$folder/work new=$folder/work/root early=$folder/work/initrd
mkdir "$work"
mount -t tmpfs -o mode=755 tmpfs "$work"
mkdir -p "$new" "$early" "$work/state/lists/partial" "$work/cache/archives/partial"
: >"$work/installed"
fetch=(
  apt-get -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 -o Acquire::Languages=none
  -o "Dir::State=$work/state" -o "Dir::State::status=$work/installed" -o "Dir::Cache=$work/cache"
  -o "Dir::Etc::sourcelist=$root/etc/apt/sources.list" -o Dir::Etc::sourceparts=/dev/null
  -o APT::Sandbox::User=root
)
"${fetch[@]}" update
"${fetch[@]}" install --yes --no-install-recommends --download-only linux-image-arm64-16k base-files base-passwd \
  busybox-static dash coreutils grep sed dpkg libc-bin kmod procps openssh-server libstdc++6 >/dev/null

packages=$work/cache/archives
dpkg-deb -x "$packages"/base-files_*.deb "$new" # Its symbolic links must exist before other packages are unpacked.
mkdir -p "$new/var/lib/dpkg/info" "$new/var/lib/dpkg/updates"
for package in "$packages"/*.deb; do
  dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C "$new"
  dpkg-deb --field "$package" | sed '/^Package:/a Status: install ok installed'
  echo
done >"$new/var/lib/dpkg/status"

# The initrd needs the modules for the disk driver, for ext4, and for the checksum that ext4 loads by name.
version=$(ls "$new/usr/lib/modules")
modules=lib/modules/$version
mount --bind "$new" "$root/mnt"
chroot "$root" depmod -b /mnt "$version"
umount "$root/mnt"
mkdir -p "$early"/{bin,dev,proc,root}
for path in $(grep -E '/(virtio_blk|crc32c_generic|ext4)\.ko' "$new/$modules/modules.dep" | tr -d :); do
  mkdir -p "$early/$modules/${path%/*}"
  busybox xz -dc "$new/$modules/$path" >"$early/$modules/${path%.xz}"
done
sed 's/\.ko\.xz/.ko/g' "$new/$modules/modules.dep" >"$early/$modules/modules.dep"
cp "$new/usr/bin/busybox" "$early/bin/busybox"
cat >"$early/init" <<'END'
#!/bin/busybox sh
busybox mount -t devtmpfs dev /dev
busybox mount -t proc proc /proc
busybox modprobe virtio_blk
busybox modprobe crc32c_generic
busybox modprobe ext4
until [ -b /dev/vda ]; do busybox sleep 0.1; done
busybox mount -t ext4 /dev/vda /root
busybox umount /proc
busybox mount -o move /dev /root/dev
exec busybox switch_root /root /sbin/init
END
chmod +x "$early/init"
(cd "$early" && find . | busybox cpio -o -H newc 2>/dev/null | gzip -1) >"$folder/initrd"
cp "$new"/boot/vmlinuz-* "$folder/kernel"
cp "$new/usr/bin/busybox" "$folder/busybox"
echo console=ttyAMA0 >"$folder/words"

sed 's|/bin/bash$|/bin/sh|' "$new/usr/share/base-passwd/passwd.master" >"$new/etc/passwd"
cp "$new/usr/share/base-passwd/group.master" "$new/etc/group"
echo 'sshd:*:100:65534::/run/sshd:/usr/sbin/nologin' >>"$new/etc/passwd"
echo machine >"$new/etc/hostname"
cp "$resolv" "$new/etc/resolv.conf"
cp "$hosts" "$new/etc/hosts"
install -d -m 700 "$new/root/.ssh"
cp "$folder/key.pub" "$new/root/.ssh/authorized_keys"
ssh-keygen -q -t ed25519 -N '' -C machine -f "$new/etc/ssh/host"
ln -sf ../bin/busybox "$new/usr/sbin/init"
cat >"$new/etc/inittab" <<'END'
::sysinit:/etc/start
::respawn:/usr/sbin/sshd -D -f /etc/ssh/server
::ctrlaltdel:/usr/sbin/reboot
::shutdown:/usr/bin/umount -a -r
END
printf '%s\n' 'HostKey /etc/ssh/host' 'Subsystem sftp internal-sftp' >"$new/etc/ssh/server"
cat >"$new/etc/start" <<'END'
#!/bin/sh
export PATH=/usr/sbin:/usr/bin
busybox mount -t proc proc /proc
busybox --install -s 2>/dev/null # Existing programs are not replaced.
mount -t sysfs sys /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t tmpfs -o mode=755 run /run
mkdir -p /dev/pts /dev/shm /run/sshd
mount -t devpts devpts /dev/pts
mount -t tmpfs shm /dev/shm
hostname -F /etc/hostname
modprobe virtio_net
ip link set lo up
read -r mac </sys/class/net/eth0/address
ip addr add "10.99.0.20${mac##*:0}/24" dev eth0
ip link set eth0 up
ip route add default via 10.99.0.1
END
chmod +x "$new/etc/start"
rm -rf "${new:?}/boot"
mke2fs -q -t ext4 -d "$new" "$folder/disk" 8G
umount "$work"
rmdir "$work"
