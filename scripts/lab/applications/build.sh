#!/bin/bash
# Usage: build.sh DIRECTORY
#
# Builds the layers of the application images from the packages of this machine's Debian release, as root.
# The packages are only unpacked, so nothing is installed on the machine. The result is:
#
#   DIRECTORY/base.tar   BusyBox, the users and the shared libraries. Every image starts with this layer.
#   DIRECTORY/NAME.tar   One application, with the paths and the entrypoint of its official image.
#   DIRECTORY/root       The base layer and the client programs, for chroot.
#
# DIRECTORY appears only when it is complete. application-layers.ts runs this script under a lock.
set -euo pipefail
shopt -s extglob
umask 022
export LC_ALL=C
[ ! -d "$1" ] || exit 0 # Another process built the directory during the wait for the lock.
here=$(cd "$(dirname "$0")" && pwd)
part=$1.part
work=$part/work
all=$work/all
rm -rf "$part"
mkdir -p "$work/lists/partial" "$work/packages"
trap 'rm -rf "$part"' EXIT

# With its own package lists, apt does not compete for a lock with tests that run at the same time.
# With an empty status file, it also lists the dependencies that this machine has already installed.
touch "$work/status"
options=(-qq -o APT::Sandbox::User=root -o Dir::State::lists="$work/lists" -o Dir::State::status="$work/status"
  -o Dir::Cache="$work" -o Dir::Cache::pkgcache=pkgcache.bin -o Acquire::Languages=none -o Acquire::Retries=3)
apt-get "${options[@]}" update </dev/null

# Debian 12 has no Valkey. Redis 7.0, its predecessor, has the same commands and cluster protocol.
store=valkey
apt-cache "${options[@]}" show valkey-server 2>/dev/null | grep '^Filename:' >/dev/null || store=redis
wanted=(busybox-static gosu libc-bin tzdata postgresql etcd-server etcd-client "$store-server" mosquitto
  mosquitto-clients nginx php-fpm)
# These large dependencies serve only installation scripts, translations and PostgreSQL's JIT compiler.
unwanted='perl|llvm|libz3|^locales|l10n|^systemd|systemd-shared|^dpkg|^passwd|libdb5|libmagic|^php.*-cli'
cd "$work/packages"
apt-get "${options[@]}" install --simulate --no-install-recommends "${wanted[@]}" |
  awk '$1 == "Inst" { print $2 }' | grep -Ev "$unwanted" | xargs apt-get "${options[@]}" download

# Debian 12 still ships some files in /bin and /lib, which are links into /usr on an installed system.
mkdir -p "$all"/usr/{bin,sbin,lib,lib64}
ln -s usr/{bin,sbin,lib,lib64} "$all"
printf '%s\n' *.deb | xargs -P "$(nproc)" -I {} bash -o pipefail -c \
  'dpkg-deb --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"' {} "$all"
cd "$all"

# The following functions fill the layer that `begin` has started.
begin() { layer=$work/$1; mkdir -p "$layer/usr/local/bin"; }
take() { cp --archive --link --parents "$@" "$layer"; }
program() { cp --dereference "$1" "$layer/usr/local/bin/$2"; }
put() { install -D -m "$1" "$here/$2" "$layer/$3"; }
entrypoint() { put 755 "$1-entrypoint.sh" usr/local/bin/docker-entrypoint.sh; }
directory() { install -d -o "$1" -g "$1" -m "$2" "$layer/$3"; }
finish() { tar --numeric-owner -C "$layer" -cf "$part/${layer##*/}.tar" .; }

begin base
take bin sbin lib lib64 usr/lib64 usr/lib/*-linux-gnu/*.so* usr/lib/locale usr/share/zoneinfo
take usr/bin/{busybox,locale} usr/*bin/gosu
[ ! -e usr/lib/ld-linux-aarch64.so.1 ] || take usr/lib/ld-linux-aarch64.so.1
for name in $(usr/bin/busybox --list); do [ -e "$layer/usr/bin/$name" ] || ln -s busybox "$layer/usr/bin/$name"; done
mkdir -p "$layer"/{etc,run,root,var,usr/sbin}
ln -s /run "$layer/var/run"
directory 0 1777 tmp
for user in root:0 www-data:33 nginx:101 postgres:999 valkey:998 mosquitto:1883; do
  echo "${user%:*}:x:${user#*:}:${user#*:}::/:/bin/sh" >>"$layer/etc/passwd"
  echo "${user%:*}:x:${user#*:}:" >>"$layer/etc/group"
done
finish

begin postgres
take usr/lib/postgresql/*/bin/{postgres,initdb,pg_ctl,pg_dump,pg_dumpall,pg_isready,psql,pgbench} usr/share/postgresql/+([0-9])
take usr/lib/postgresql/*/lib/{plpgsql,dict_snowball}.so
for path in "$layer"/usr/lib/postgresql/*/bin/*; do ln -s "${path#"$layer"}" "$layer/usr/local/bin"; done
entrypoint postgres
directory 999 1777 var/lib/postgresql/data
directory 999 3777 run/postgresql
finish

begin etcd
for name in etcd etcdctl; do program "usr/bin/$name" "$name"; done
finish

begin valkey
for name in server cli; do program "usr/bin/$store-$name" "valkey-$name"; done
entrypoint valkey
directory 998 755 data
finish

begin mosquitto
take usr/sbin/mosquitto usr/bin/mosquitto_{passwd,pub,sub}
entrypoint mosquitto
for name in config data log; do directory 1883 755 "mosquitto/$name"; done
finish

begin nginx
take usr/sbin/nginx etc/nginx/{fastcgi_params,mime.types}
put 644 nginx.conf etc/nginx/nginx.conf
mkdir -p "$layer"/{etc/nginx/conf.d,var/lib/nginx,var/log/nginx}
ln -s /dev/stdout "$layer/var/log/nginx/access.log"
ln -s /dev/stderr "$layer/var/log/nginx/error.log"
finish

begin php
program usr/sbin/php-fpm* php-fpm
put 644 php-fpm.conf "$(echo etc/php/*/fpm)/php-fpm.conf"
directory 33 1777 var/www/html
finish

mkdir "$part/root"
cp --archive --link "$work"/{base,postgres,mosquitto}/usr "$part/root" --force
cp --archive "$work"/base/{bin,sbin,lib,lib64,etc} "$part/root"
cd /
rm -rf "$work"
sync -f "$part"
mv "$part" "$1"
