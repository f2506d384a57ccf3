#!/bin/bash
# root-directory.sh FOLDER RELEASE BASE PACKAGE...: makes FOLDER the root folder of that Debian release with
# these packages, on top of what the root folder BASE has, if not ''. scripts/lab/root-directory.ts calls it, under a lock and in namespaces of its own: mounts
# and processes that it leaves end with it. FOLDER appears only when all is in it.
#
# Mirror, proxy, passwords and keyring are those of this machine's apt.
set -euo pipefail
folder=$1 release=$2 base=$3
shift 3
[ ! -d "$folder" ] || exit 0 # Another process has built it while we waited for the lock.
part=$folder.part
export DEBIAN_FRONTEND=noninteractive LC_ALL=C

mirror() {
  apt-get indextargets --format '$(ORIGIN)/$(LABEL) $(REPO_URI)' 'Created-By: Packages' |
    sed -n 's|^Debian/Debian ||p' | head -n 1
}
mirror=$(mirror)
if [ -z "$mirror" ]; then # The origin stands in the lists, which a fresh machine has not got.
  apt-get update -qq >/dev/null
  mirror=$(mirror)
fi
if [ -z "$mirror" ]; then
  echo "apt of this machine has no sources of Debian's main archive: add them to /etc/apt" >&2
  exit 1
fi

rm -rf --one-file-system "$part"
mkdir -p "$part"
if [ -n "$base" ]; then
  cp -a --reflink=auto "$base/." "$part"
else
  # A debootstrap that is older than the release does not know its name; all are built alike.
  scripts=$(mktemp -d)
  trap 'rm -rf "$scripts"' EXIT
  cp -r /usr/share/debootstrap/. "$scripts"
  [ -e "$scripts/scripts/$release" ] || ln -s sid "$scripts/scripts/$release"
  DEBOOTSTRAP_DIR=$scripts debootstrap --force-check-gpg --variant=minbase --include=ca-certificates \
    "$release" "$part" "$mirror" >"$folder.log" 2>&1 || { tail -n 20 "$folder.log" >&2; exit 1; }
fi

mount -t proc proc "$part/proc"
printf '#!/bin/sh\nexit 101\n' >"$part/usr/sbin/policy-rc.d" # No package starts its service.
chmod +x "$part/usr/sbin/policy-rc.d"
echo force-unsafe-io >"$part/etc/dpkg/dpkg.cfg.d/unsafe-io" # The whole is synced at the end.
echo "deb $mirror $release main" >"$part/etc/apt/sources.list"
settings=$part/etc/apt/apt.conf.d/00machine
apt-config dump | grep -E '^(Acquire|APT::Sandbox)::' |
  grep -vE '^Acquire::(IndexTargets|Changelogs|CompressionTypes)' >"$settings"
cp -r /etc/apt/auth.conf* "$part/etc/apt/" 2>/dev/null || true
chroot "$part" apt-get update -qq
chroot "$part" apt-get install -y -qq --no-install-recommends "$@" >>"$folder.log" 2>&1 ||
  { tail -n 20 "$folder.log" >&2; exit 1; }
chroot "$part" apt-get clean
chroot "$part" dpkg --audit
rm -rf "$settings" "$part"/etc/apt/auth.conf* "$part"/var/lib/apt/lists/*
rm "$part/usr/sbin/policy-rc.d" "$part/etc/dpkg/dpkg.cfg.d/unsafe-io"
umount "$part/proc"
sync -f "$part"
mv "$part" "$folder"
rm -f "$folder.log"
