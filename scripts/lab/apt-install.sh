#!/bin/bash
# apt-install.sh PACKAGE...: installs Debian packages, as root, and starts none of their services: neither
# now nor at the next boot. Tests start the programs themselves.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive

# What packages ask before they start a service (invoke-rc.d). If we are killed it forbids nothing more,
# and a policy that somebody else has made counts again.
policy=/usr/sbin/policy-rc.d
[ ! -e "$policy" ] || mv "$policy" "$policy.before"
trap 'rm -f "$policy"; [ ! -e "$policy.before" ] || mv "$policy.before" "$policy"' EXIT
cat >"$policy" <<END
#!/bin/sh
[ ! -d /proc/$$ ] || exit 101
[ ! -x $policy.before ] || exec $policy.before "\$@"
END
chmod +x "$policy"

# Servers that our packages bring, by the names of their units. One that was here before stays as it was.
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
