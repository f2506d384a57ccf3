#!/bin/bash
# Usage: apt-unpack.sh DIRECTORY PACKAGE...
#
# Unpacks Debian packages into a directory, as root. Only the libraries that they need are installed,
# so the packages add no users, units or settings to the machine.
set -euo pipefail
folder=$1; shift
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$folder"
work=$(mktemp -d "$folder/part.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$work"

apt-get -o DPkg::Lock::Timeout=600 -qq update </dev/null
apt-get -o APT::Sandbox::User=root -qq download "$@" </dev/null
libraries=$(for deb in *.deb; do dpkg-deb --field "$deb" Depends; done | tr , '\n' | awk '$1 ~ /^lib/ { print $1 }')
[ -z "$libraries" ] || bash "$here/apt-install.sh" --no-upgrade $libraries
for deb in *.deb; do dpkg-deb --extract "$deb" files; done
# Hard links make each file appear atomically, because an existing program is assumed to be complete.
cp --archive --link --force files/. "$folder"
