#!/bin/bash
# apt-unpack.sh FOLDER PACKAGE...: puts the files of Debian packages into a folder, as root. The machine gets no user,
# no unit and no setting by them, only the libraries that they need.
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
# Whole files or none: a program that is there counts as brought.
cp --archive --link --force files/. "$folder"
