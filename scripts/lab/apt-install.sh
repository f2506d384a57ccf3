#!/bin/bash
# Usage: apt-install.sh PACKAGE...
#
# Installs Debian packages as root, without starting their services now or at the next boot.
# The tests start the programs themselves.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive

# Packages consult this policy before they start a service (invoke-rc.d). It blocks services only while this
# script is running. If the script is killed, the policy defers to the machine's previous policy.
policy=/usr/sbin/policy-rc.d
[ ! -e "$policy" ] || mv "$policy" "$policy.before"
trap 'rm -f "$policy"; [ ! -e "$policy.before" ] || mv "$policy.before" "$policy"' EXIT
cat >"$policy" <<END
#!/bin/sh
[ ! -d /proc/$$ ] || exit 101
[ ! -x $policy.before ] || exec $policy.before "\$@"
END
chmod +x "$policy"

# These units of the installed packages are disabled. A unit that already existed is left unchanged.
units=(ssh.service ssh.socket nginx.service haproxy.service)
before=$(ls /usr/lib/systemd/system /lib/systemd/system 2>/dev/null || true)

apt=(apt-get -o DPkg::Lock::Timeout=600 -qq)
"${apt[@]}" update </dev/null
"${apt[@]}" install -y --no-install-recommends "$@" </dev/null >/dev/null

for unit in "${units[@]}"; do
  grep -qx "$unit" <<<"$before" && continue
  [ -e "/usr/lib/systemd/system/$unit" ] || [ -e "/lib/systemd/system/$unit" ] || continue
  ! command -v systemctl >/dev/null || systemctl disable --quiet "$unit" 2>/dev/null || true
  ! command -v update-rc.d >/dev/null || update-rc.d "${unit%.*}" disable 2>/dev/null || true
done
