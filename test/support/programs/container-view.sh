#!/bin/sh
# Usage: container-view NAME [stay]
#
# Runs in a busybox container and writes what a program can see there to /out/NAME, one fact on each
# line, as "key<TAB>value". With "stay", it keeps running until SIGTERM. See ../container-view.ts.

say() { printf '%s\t%s\n' "$1" "$2"; }

# Reports the lines of a file as one value.
file() {
  [ -r "$2" ] || return 0
  text=
  while IFS= read -r line || [ -n "$line" ]; do text="$text$line|"; done <"$2" 2>/dev/null
  say "$1" "${text%|}"
}

# Reports the type, permissions, owner, device numbers and link target of each path.
entries() { stat -c 'entry %n	%A %u:%g %t,%T %N' "$@" 2>/dev/null; }

process() {
  say hostname "$(hostname)"
  say directory "$PWD"
  say pid "$([ $$ = 1 ] && echo 1 || echo "child of $PPID")"
  tr '\0' '\n' </proc/$$/environ | sed 's/^\([^=]*\)=/env \1\t/'
  sed -nE 's/^(Umask|Uid|Gid|Groups|Cap.*|NoNewPrivs|Seccomp|Sig(Blk|Ign)|.*_allowed_list):\s*/status \1\t/p' /proc/$$/status
  sed -E '1d; s/^Max (.{22})(\S+) +(\S+).*/limit \1\t\2 \3/; s/ +\t/\t/' /proc/$$/limits
  awk '{ print "session\t" ($6 == $1 ? "leader" : "member") "\nprocess group\t" ($5 == $1 ? "leader" : "member")
    print "terminal\t" ($7 == 0 ? "none" : $8 == $5 ? "foreground" : "background") "\nnice\t" $19 }' /proc/$$/stat
  for name in oom_score_adj personality timerslack_ns coredump_filter attr/current; do file "proc $name" /proc/$$/$name; done
  for path in /proc/$$/fd/*; do
    say "descriptor ${path##*/}" "$(readlink "$path") $(stat -L -c '%A %u:%g' "$path")"
  done
  say processors "$(nproc)"
}

mounts() {
  # See proc_pid_mountinfo(5). The options of a file system on the host's disk describe the host.
  awk '{ for (at = 7; $at != "-"; at++) {}
    type = $(at + 1)
    print "mount " $5 "\t" type " " $6 (at > 7 ? " " $7 : "")
    if (type ~ /^(tmpfs|devpts|cgroup2?|proc|sysfs|mqueue)$/) print "mount options " $5 "\t" $(at + 3)
    if (type ~ /^cgroup/) print "mount root " $5 "\t" $4
  }' /proc/self/mountinfo
  entries / /.[!.]* /* /dev/.[!.]* /dev/* /dev/pts/ptmx /etc/* /run/* /run/*/* /sys/fs/cgroup/cpu* /data /scratch
  for path in /etc/hosts /etc/hostname; do
    say "file $path" "$(grep -v -e '^#' -e '^$' $path | tr '\n\t' '| ')"
  done
  for word in nameserver search options; do
    say "resolv.conf $word" "$(sed -n "s/^$word //p" /etc/resolv.conf | tr '\n' ' ')"
  done
}

# VPN images create the TUN device themselves. The name keeps it out of the list of /dev.
tun() {
  path=/dev/..tun-$$
  say 'tun device' "$( (mknod $path c 10 200 && : <$path) 2>/dev/null && echo usable || echo denied)"
  rm -f $path
}

cgroups() {
  sed -E 's/^[0-9]+:([^:]*):/cgroup of \1\t/; s/of \t/of unified\t/' /proc/$$/cgroup
  cd /sys/fs/cgroup || return
  for name in cgroup.controllers cgroup.type \
    memory.limit_in_bytes memory.memsw.limit_in_bytes memory.soft_limit_in_bytes memory.swappiness \
    memory.max memory.high memory.low memory.min memory.swap.max memory.oom.group \
    cpu.cfs_quota_us cpu.cfs_period_us cpu.shares cpu.max cpu.weight pids.max \
    cpuset.cpus cpuset.mems cpuset.effective_cpus cpuset.cpus.effective cpuset.mems.effective; do
    file "cgroup $name" $name
    file "cgroup $name" "${name%%.*}/$name"
  done
  [ -r devices/devices.list ] && say 'cgroup devices.list' "$(sort devices/devices.list | tr '\n' '|')"
  for name in memory.current memory/memory.usage_in_bytes cpu.stat cpuacct/cpuacct.usage io.stat; do
    [ -r $name ] && say "cgroup $name" readable
  done
}

sysctls() {
  cd /proc/sys || return
  for name in kernel/domainname kernel/shmmax kernel/msgmax kernel/sem fs/mqueue/msg_max \
    net/core/somaxconn net/ipv4/ip_unprivileged_port_start net/ipv4/ping_group_range \
    net/ipv4/ip_forward net/ipv4/ip_local_port_range net/ipv4/ip_default_ttl net/ipv4/tcp_keepalive_time \
    net/ipv6/conf/lo/disable_ipv6 net/ipv6/conf/eth0/disable_ipv6; do
    file "sysctl $name" $name
  done
  for name in lo eth0; do file "interface $name" /sys/class/net/$name/mtu; done
}

# The subshell leaves the descriptors of this shell as the runtime has set them.
if [ ! -e "/out/$1" ]; then
  (process; mounts; tun; cgroups; sysctls; true) >"/out/.$1" && mv "/out/.$1" "/out/$1"
fi
[ "$2" = stay ] || exit 0
trap 'exit 0' TERM
sleep 1000000 &
wait
