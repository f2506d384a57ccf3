#!/bin/bash
# Usage: root-directory.sh DIRECTORY RELEASE BASE PACKAGE...
#
# Builds a root directory of a Debian release with the given packages. If BASE is not '', the build starts from a copy
# of that root directory. DIRECTORY appears only when it is complete. scripts/lab/root-directory.ts runs this script
# under a lock and in separate namespaces, so that no mounts or processes outlive it.
#
# The mirror, proxy, credentials and keyring come from this machine's apt configuration.
set -euo pipefail
folder=$1 release=$2 base=$3
shift 3
[ ! -d "$folder" ] || exit 0 # Another process built the directory during the wait for the lock.
part=$folder.part
export DEBIAN_FRONTEND=noninteractive LC_ALL=C

mirror() {
  apt-get indextargets --format '$(ORIGIN)/$(LABEL) $(REPO_URI)' 'Created-By: Packages' |
    sed -n 's|^Debian/Debian ||p' | head -n 1
}
mirror=$(mirror)
if [ -z "$mirror" ]; then # The origin comes from the package lists, which a fresh machine does not have yet.
  apt-get update -qq >/dev/null
  mirror=$(mirror)
fi
if [ -z "$mirror" ]; then
  echo "apt has no source for Debian's main archive; add one in /etc/apt" >&2
  exit 1
fi

rm -rf --one-file-system "$part"
mkdir -p "$part"
if [ -n "$base" ]; then
  cp -a --reflink=auto "$base/." "$part"
else
  # An old debootstrap does not know the names of newer releases, but all releases can use the script for sid.
  scripts=$(mktemp -d)
  trap 'rm -rf "$scripts"' EXIT
  cp -r /usr/share/debootstrap/. "$scripts"
  [ -e "$scripts/scripts/$release" ] || ln -s sid "$scripts/scripts/$release"
  DEBOOTSTRAP_DIR=$scripts debootstrap --force-check-gpg --variant=minbase --include=ca-certificates \
    "$release" "$part" "$mirror" >"$folder.log" 2>&1 || { tail -n 20 "$folder.log" >&2; exit 1; }
fi

mount -t proc proc "$part/proc"
printf '#!/bin/sh\nexit 101\n' >"$part/usr/sbin/policy-rc.d" # This prevents packages from starting services.
chmod +x "$part/usr/sbin/policy-rc.d"
echo force-unsafe-io >"$part/etc/dpkg/dpkg.cfg.d/unsafe-io" # Everything is synced once at the end.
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
