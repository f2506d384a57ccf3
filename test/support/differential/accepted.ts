// Recognizes the intended differences between Docker and the built-in runtime. The list itself, with
// the reasons, is the table "Differences from Docker inside a container" in docs/runtime.md. Each key
// below is the topic of one of its rows, and test/scripts/runtime-differences.test.ts checks that the
// two agree.
//
// Accept a difference only if it is harmless, if safety requires it, or if Skep is more lenient.
// Never accept a fault, and keep each rule as narrow as its row.

import type { Difference } from './facts.ts'

/** Matches the fields of a difference. */
interface Rule {
  readonly key: RegExp
  readonly docker?: RegExp
  readonly embedded: RegExp
}

const absent = /^absent$/
/** Matches the names of the cases that set no limits of their own. */
const unlimited = '^(?!((option|compose)-)?limits:|exec:).*'

export const accepted: Readonly<Record<string, readonly [Rule, ...Rule[]]>> = {
  'cgroup v1': [
    { key: /: (cgroup of|mount root) /, docker: /^CONTAINER$/, embedded: /^\/$/ },
    { key: /: mount \/sys\/fs\/cgroup$/, embedded: /^tmpfs ro,/ },
  ],
  'cgroup controllers': [
    {
      key: /: (mount( options| root)?|entry) \/sys\/fs\/cgroup\/(systemd|net_|perf_|hugetlb|rdma|misc|unified)/,
      embedded: absent,
    },
    { key: /: cgroup cgroup.controllers$/, embedded: /^cpuset cpu io memory pids$/ },
  ],
  'CPU shares': [{ key: /: cgroup cpu.weight$/, docker: /^20$/, embedded: /^59$/ }],
  Processes: [{ key: new RegExp(`${unlimited}: cgroup pids.max$`), embedded: /^\d+$/ }],
  'Open files': [{ key: new RegExp(`${unlimited}: limit open files$`), embedded: /^1024 \d+$/ }],
  // The shell of container-view.sh ignores SIGQUIT itself.
  'Ignored signals': [{ key: /: status SigIgn$/, embedded: /^0{15}[04]$/ }],
  'Hidden paths': [
    {
      key: /: mount( options)? \/(proc\/(acpi|asound|scsi|interrupts|kcore|keys|latency_stats|timer_\w+|sched_debug)|sys\/firmware|sys\/devices\/.*)$/,
      embedded: /^(tmpfs|r[ow])\b/,
    },
    { key: /: entry \/dev\/core$/, embedded: absent },
  ],
  AppArmor: [
    {
      key: /: proc attr\/current$/,
      docker: /^docker-default \(enforce\)$/,
      embedded: /^skep-default \(enforce\)$/,
    },
  ],
  '`init`': [
    {
      key: /^(init(-tty)?|option-init|compose-user): (mount|entry) \/sbin(\/docker-init)?$/,
      embedded: absent,
    },
  ],
  'Extra hosts on the host network': [
    { key: /^named: file \/etc\/hosts$/, embedded: /localhost.*\|192\.0\.2\.7 other\|$/ },
  ],
  'Host name with a dot': [
    { key: /^option-dotted-name-and-domain: file \/etc\/hosts$/, embedded: /\.com web\.eu web\|$/ },
  ],
  '`--uts host`': [
    {
      key: /^option-ipc-uts: (env HOSTNAME|file \/etc\/(hostname|hosts))$/,
      docker: /(^=?|\|ADDRESS )ID\|?$/,
      embedded: /(^=?|\|ADDRESS )NODE\|?$/,
    },
  ],
  'Name server': [
    {
      key: /^(overlay|compose-.*): resolv.conf nameserver$/,
      docker: /^127\.0\.0\.11$/,
      embedded: /^10\.\d+\.\d+\.1$/,
    },
  ],
  'Compose projects': [
    {
      key: /^compose-.*: (hostname|env HOSTNAME|file \/etc\/(hostname|hosts))$/,
      docker: /(^=?|\|ADDRESS )ID\|?$/,
      embedded: /(^=?|\|ADDRESS )compose-[\w-]+-one-\w{8}-1\|?$/,
    },
    { key: /^compose-.*: file \/sys\/class\/net\/eth0\/mtu$/, embedded: /^1380$/ },
  ],
  'Secrets and configs from files': [
    {
      key: /^compose-secrets: entry \/(etc\/deep\/conf|etc\/key|run\/secrets\/key)$/,
      embedded: /^(mode=0444 )?mtime=\d+$/,
    },
    {
      key: /^compose-secrets: mount( options)? \/(etc\/deep\/conf|etc\/key|run\/secrets\/key)$/,
      embedded: /^(tmpfs ro|rw,mode=700)/,
    },
  ],
  tmpfs: [
    { key: /^option-tmpfs-user: entry \/var$/, embedded: /^mode=1777$/ },
    { key: /^option-tmpfs-user: mount options \/var$/, docker: /^rw,mode=755$/, embedded: /^rw$/ },
  ],
  'Later mounts below a volume': [
    { key: /^read-only: mount \/data$/, docker: / slave$/, embedded: /^\w+ rw,\S+$/ },
  ],
  '`cp` into a finished task': [
    { key: /^copy-finished-task-layer: copy to \/home$/, embedded: /^refused$/ },
  ],
  'A volume at `/etc`': [{ key: /^volume-etc: entry \/etc\/mtab$/, embedded: absent }],
  'Directories that a layer omits': [
    { key: /^implied-dirs: entry \/tmp$/, embedded: /^mode=1777$/ },
    { key: /^implied-dirs: entry \/home\/app$/, embedded: /^mode=0750 owner=1000:1000$/ },
  ],
  'SELinux labels in layers': [
    { key: /^label-attributes: entry /, docker: /^xattr:security\.selinux=\w+$/, embedded: /^$/ },
  ],
  '`..` in layers': [{ key: /^dot-dot-path: started$/, embedded: /^no$/ }],
  'Images that Docker refuses': [
    {
      key: /^(workdir-relative|path-relative|etc-is-link|duplicate-members): started$/,
      embedded: /^yes$/,
    },
  ],
  'Scripts that cannot run': [{ key: /^(no-shebang|crlf-script): started$/, embedded: /^no$/ }],
  'Unsupported options': [{ key: /^option-cpuset: started$/, embedded: /^no$/ }],
}

export function isAccepted({ key, docker, embedded }: Difference): boolean {
  const matches = (rule: Rule): boolean =>
    rule.key.test(key) && (rule.docker?.test(docker) ?? true) && rule.embedded.test(embedded)
  return Object.values(accepted).some((rules) => rules.some(matches))
}
