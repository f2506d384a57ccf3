#!/bin/sh
# Installs Skep from the files of "make release", and can then create or join a cluster. Run it
# without arguments for its usage.
#
# The script must work with dash and BusyBox. It never replaces an installed agent, because only
# "agent upgrade" can try a new executable and return to the old one.
#
# The braces make the shell read the whole script before it runs any of it, so a truncated script
# does nothing. Commands read from /dev/null, because the standard input may be the script itself.
{
set -eu
umask 022
PATH=$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

usage='Usage: install.sh [OPTION...] SOURCE [init|join [ARGUMENT...]]

Installs Skep from SOURCE, which is the URL or the directory of a release, and
verifies the file against SHA256SUMS. The remaining arguments are passed to the
installed agent. "join" also takes its token from SKEP_JOIN_TOKEN, which other
users cannot see in the process list.

--key KEY        Requires SHA256SUMS to be signed with this SSH key. KEY is the
                 text of the public key, or a file with one or more such keys.
--format FORMAT  Installs deb, executable or archive. The default is the Debian
                 package if the machine has apt, the executable if it has glibc
                 and libstdc++, and otherwise the archive.'

fail() {
  printf 'install.sh: %s\n' "$1" >&2
  exit 1
}

fail_usage() {
  printf 'install.sh: %s\n\n%s\n' "$1" "$usage" >&2
  exit 2
}

has() {
  command -v "$1" >/dev/null 2>&1
}

# Prints a text without the login of a URL in it. A password may contain any character.
without_login() {
  case $1 in
    *://*@*) printf '%s\n' "${1%%://*}://***@${1##*@}" ;;
    *) printf '%s\n' "$1" ;;
  esac
}

any_exists() {
  for path; do [ ! -e "$path" ] || return 0; done
  return 1
}

# Sets arch, and the loader and library directory that the executable needs.
detect_architecture() {
  case $(uname -sm) in
    'Linux x86_64') arch=amd64 triplet=x86_64-linux-gnu loader=/lib64/ld-linux-x86-64.so.2 ;;
    'Linux aarch64') arch=arm64 triplet=aarch64-linux-gnu loader=/lib/ld-linux-aarch64.so.1 ;;
    *) fail "A node needs Linux on x86-64 or arm64, but this machine runs $(uname -sm)." ;;
  esac
}

# A 64-bit kernel with 32-bit programs, as on some Raspberry Pis, lacks the loader.
has_libraries() {
  glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || return 1
  minor=${glibc#glibc 2.}
  [ "${minor%%.*}" -ge 28 ] 2>/dev/null && [ -e "$loader" ] &&
    any_exists /usr/lib64/libstdc++.so.6 "/usr/lib/$triplet/libstdc++.so.6" /usr/lib/libstdc++.so.6
}

# Debian 10 has a recent glibc, but not the package libgcc-s1, on which Skep's package depends.
suits_package() {
  has apt-get && [ "$(dpkg --print-architecture)" = "$arch" ] &&
    dpkg -s "libgcc-s1:$arch" >/dev/null 2>&1
}

choose_format() {
  if ! has_libraries; then
    format=archive
  elif suits_package; then
    format=deb
  else
    format=executable
  fi
}

# fetch_with_wget URL FILE fails if an HTTPS URL has led to another protocol. No option prevents that:
# --https-only affects only recursive downloads, and BusyBox has no option for redirects. The headers
# are checked instead. The first such redirect arrives over HTTPS, so nobody can hide it.
fetch_with_wget() {
  case $1 in http://*) wget -q -O "$2" "$1"; return ;; esac
  log=$private/wget.log safe='https://|/'
  # BusyBox, which has no --version, takes a relative path for the name of an HTTP server.
  if wget --version >/dev/null 2>&1; then safe="$safe|[^:/?[:space:]]+([/?[:space:]]|\$)"; fi
  LC_ALL=C wget -S -O "$2" "$1" >"$log" 2>&1
  wget_status=$?
  if grep -i '^ *location *:' "$log" | grep -Eiv "^ *location: *($safe)" >/dev/null; then
    [ "$shown" = "$source" ] || echo "BusyBox's wget sends the password to the target of a redirect. If this machine uses it, change the password." >&3
    fail "$shown redirects away from HTTPS, so nothing was installed. Correct the server, or copy the release to this machine and pass its directory." 2>&3
  fi
  grep -E '^wget:|ERROR|[Ff]ailed' "$log" >&2
  return $wget_status
}

# fetch NAME DIRECTORY copies a file of the release into the directory.
fetch() {
  from=$source/$1 to=$2/$1 status=0
  case $source in
    http://* | https://*)
      if has curl; then
        curl -fsSL --proto-redir "=https,${source%%:*}" --retry 2 --connect-timeout 30 \
          --speed-time 60 -o "$to" "$from"
      elif has wget; then
        fetch_with_wget "$from" "$to"
      else
        fail 'Neither curl nor wget is installed. Install one of them, or copy the release to this machine and pass its directory.' 2>&3
      fi
      ;;
    *) cat -- "$from" >"$to" ;;
  esac </dev/null 3>&2 2>"$private/errors" || status=$?
  # The programs quote a URL that they cannot parse, or take a part of its password for the host.
  case $status:$source in
    [!0]*://*[!A-Za-z0-9._~%:-]*@*) echo 'Special characters in the login of a URL must be percent-encoded.' ;;
    *://*@*) grep -v @ "$private/errors" || true ;;
    *) cat "$private/errors" ;;
  esac >&2
  [ $status = 0 ] || fail "Cannot copy $shown/$1 to ${2%/*}, so nothing was installed."
}

# The key comes from the user, because an attacker who can alter the release could also replace a key in it.
verify_signature() {
  has ssh-keygen || fail 'ssh-keygen is missing, so the signature cannot be verified. Install the client of OpenSSH 8.1 or later.'
  if [ -f "$key" ]; then cat -- "$key"; else printf '%s\n' "$key"; fi |
    sed -nE 's/^((ssh|ecdsa|sk)-[^ ]+ [A-Za-z0-9+\/=]+).*/skep \1/p' >"$private/signers"
  # The value is not repeated, because it may be a private key.
  [ -s "$private/signers" ] || fail_usage '--key needs a public SSH key such as "ssh-ed25519 AAAA...", or a file with such a key.'
  fetch SHA256SUMS.sig "$private"
  ssh-keygen -Y verify -f "$private/signers" -I skep -n skep-release -s "$private/SHA256SUMS.sig" <"$private/SHA256SUMS" >/dev/null 2>&1 ||
    fail "$shown/SHA256SUMS is not signed with the given key, so nothing was installed. The release was altered, or its builder used another key."
}

# Sets name, version and checksum from the line of SHA256SUMS that fits the format.
find_file() {
  case $format in
    deb) prefix=skep_ suffix=_$arch.deb ;;
    executable) prefix=skep- suffix=-linux-$arch ;;
    archive) prefix=skep- suffix=-linux-$arch.tar.gz ;;
  esac
  name=
  while read -r sum file; do
    case $file in
      *[!A-Za-z0-9._+~-]*) ;;
      "$prefix"*"$suffix")
        [ -z "$name" ] || fail "$shown/SHA256SUMS lists both $name and $file, so nothing was installed. Keep each release in its own directory."
        name=$file checksum=$sum
        ;;
    esac
  done <"$private/SHA256SUMS"
  [ -n "$name" ] || fail "$shown/SHA256SUMS does not list ${prefix}VERSION$suffix, so nothing was installed. Check that the release is complete."
  version=${name#"$prefix"}
  version=${version%"$suffix"}
}

# Sets agent if this version is already installed, and fails if a different agent is installed.
find_installed() {
  agent=
  for path in "$(command -v agent || true)" /usr/local/bin/agent /usr/bin/agent /opt/skep/agent; do
    # The link of add_sudo_link outlives an executable that was deleted.
    [ -e "$path" ] || { [ -L "$path" ] && [ "$(readlink "$path")" != /usr/local/bin/agent ]; } || continue
    found=$("$path" --version 2>/dev/null </dev/null) || found=
    case $found in
      "Skep agent version $version") agent=${agent:-$path} ;;
      'Skep agent version '*)
        fail "$path is Skep ${found##* }, and this script does not replace an installed agent. To install version $version, run \"agent upgrade FILE\" on a manager, or see upgrading.md in the manual."
        ;;
      *) fail "$path exists, but does not run as Skep, so nothing was installed. Remove or rename that file." ;;
    esac
  done
  if [ -z "$agent" ] && [ -e /run/skep/agent.sock ]; then
    fail 'An agent from another location has the socket /run/skep/agent.sock, so nothing was installed. Upgrade that agent with "agent upgrade FILE", or uninstall it first.'
  fi
}

# download DIRECTORY sets stage to a new directory in DIRECTORY, and puts the verified file there.
# The stage is not in /tmp, which may be in RAM. A stage beside the destination also allows an
# atomic rename, and gives the files the SELinux label of the destination.
download() {
  mkdir -p "$1"
  stage=$(mktemp -d "$1/.skep-install.XXXXXX")
  echo "Installing $name from $shown."
  fetch "$name" "$stage"
  actual=$(sha256sum <"$stage/$name")
  [ "${actual%% *}" = "$checksum" ] ||
    fail "$name does not match its checksum in SHA256SUMS, so nothing was installed. The file is truncated or was altered; copy the release again."
}

install_deb() {
  download /var/tmp
  # At the first boot, automatic updates often hold the lock of dpkg.
  DEBIAN_FRONTEND=noninteractive apt-get install -qq --yes --no-remove --reinstall \
    -o DPkg::Lock::Timeout=300 -o APT::Sandbox::User=root "$stage/$name" </dev/null >/dev/null ||
    fail "apt-get cannot install $name. Fix the error above, or pass --format executable."
  agent=/usr/bin/agent
}

install_executable() {
  download /usr/local/bin
  chmod 755 "$stage/$name"
  "$stage/$name" --version </dev/null >/dev/null ||
    fail "$name does not run on this machine, so nothing was installed. If a library is missing, pass --format archive. With SELinux, see installation.md in the manual."
  agent=/usr/local/bin/agent
  sync
  mv "$stage/$name" "$agent"
}

# The agent of the archive finds its libraries only in /opt/skep, so it cannot be tried in the stage.
install_archive() {
  [ ! -e /opt/skep ] || fail '/opt/skep exists, so nothing was installed. Remove or rename that directory.'
  download /opt
  tar -xzf "$stage/$name" -C "$stage" </dev/null || fail "Cannot unpack $name in /opt, so nothing was installed."
  sync
  mv "$stage/opt/skep" /opt/skep
  agent=/opt/skep/agent
  if ! "$agent" --version </dev/null >/dev/null; then
    mv /opt/skep "$stage/opt/skep"
    fail "$name does not run on this machine, so nothing was installed."
  fi
  mkdir -p /usr/local/bin
  ln -s "$agent" /usr/local/bin/agent
}

# On the RHEL family, sudo does not search /usr/local/bin. "agent uninstall" removes the link.
add_sudo_link() {
  [ -e /usr/local/bin/agent ] && [ ! -e /usr/bin/agent ] && has sudo || return 0
  # Root's "sudo -V" prints the settings, and works even if sudoers requires a terminal.
  searched=$(LC_ALL=C sudo -V 2>/dev/null </dev/null | sed -n 's/^Value to override user.s .PATH with: //p')
  case :$searched: in :: | *:/usr/local/bin:* | *:/usr/local/bin/:*) return 0 ;; esac
  if ln -s /usr/local/bin/agent /usr/bin/agent 2>/dev/null; then
    echo 'Added the link /usr/bin/agent, because sudo does not search /usr/local/bin.'
  else
    echo 'sudo does not search /usr/local/bin, and /usr/bin/agent cannot be created. Type "sudo /usr/local/bin/agent".'
  fi
}

# The agent and its service must not inherit the token.
unset token
token=${SKEP_JOIN_TOKEN:-}
unset SKEP_JOIN_TOKEN

format=
unset key
while :; do
  case ${1:-} in
    -h | --help) echo "$usage"; exit 0 ;;
    --format=*) format=${1#*=}; shift ;;
    --format) [ $# -ge 2 ] || fail_usage '--format needs a value.'; format=$2; shift 2 ;;
    --key=*) key=${1#*=}; shift ;;
    --key) [ $# -ge 2 ] || fail_usage '--key needs a value.'; key=$2; shift 2 ;;
    *) break ;;
  esac
done
case $format in
  '' | deb | executable | archive) ;;
  *) fail_usage "The format \"$(without_login "$format")\" is unknown." ;;
esac
case ${1:-} in
  '') fail_usage 'The URL or the directory of the release is missing.' ;;
  -*) fail_usage "The option $(without_login "$1") is unknown." ;;
  http://* | https://*) ;;
  *) [ -d "$1" ] || fail_usage 'SOURCE is neither a directory nor a URL that starts with http:// or https://.' ;;
esac
source=${1%/}
shown=$(without_login "$source")
shift
case ${1:-} in
  join)
    [ $# -gt 1 ] || [ -n "$token" ] || fail_usage '"join" needs a token. Set SKEP_JOIN_TOKEN, or pass --token-file FILE. sudo drops the variable unless you pass --preserve-env=SKEP_JOIN_TOKEN.'
    case "${token:+set} $* " in
      set*' --defer'[\ =]*) fail_usage 'With --defer, the agent reads the token after this script has ended. Pass --token-file FILE instead of SKEP_JOIN_TOKEN.' ;;
    esac
    ;;
  init) token= ;;
  # The argument is not repeated, because it may be a token.
  *) [ $# = 0 ] || fail_usage 'The argument after SOURCE must be "init" or "join".' ;;
esac

detect_architecture
[ "$(id -u)" = 0 ] || fail 'Only root can install Skep. Run the script as root or with sudo.'
has sha256sum || fail 'sha256sum is missing, so the release cannot be verified. Install coreutils or BusyBox.'
[ -n "$format" ] || choose_format

private= stage=
trap 'rm -rf ${private:+"$private"} ${stage:+"$stage"}' EXIT
trap 'exit 1' HUP INT TERM
private=$(mktemp -d)
fetch SHA256SUMS "$private"
# An empty value, as from an unset variable, must not turn the verification off.
[ -z "${key+set}" ] || verify_signature
find_file
find_installed
if [ -n "$agent" ]; then
  echo "Skep $version is already installed as $agent."
else
  "install_$format"
  rm -rf "$stage"
  echo "Installed Skep $version as $agent."
fi
add_sudo_link

if [ $# = 0 ]; then
  echo 'Run "agent init" to create a cluster, or "agent join TOKEN" to join one.'
  exit 0
fi
if [ -n "$token" ]; then
  # A here-document does not appear in the process list, even if printf is not built in.
  cat >"$private/token" <<END
$token
END
  shift
  set -- join --token-file "$private/token" "$@"
fi
"$agent" "$@" </dev/null
}
