// Lists the flags of `docker run` that have a different name for services. When a user passes such a
// flag to `service create` or `service update`, the error shows the equivalent service flag.

import type { Flag } from '../flags/flags.ts'

/** The `docker run` flags, the equivalent flag of `service create`, and an example of its value. */
const equivalents: readonly (readonly [runFlags: string, flag: string, value: string])[] = [
  ['-v --volume', 'mount', 'type=volume,source=data,target=/data'],
  ['-v --volume', 'mount', 'type=bind,source=/srv/data,target=/data'],
  ['--tmpfs', 'mount', 'type=tmpfs,target=/tmp'],
  ['-m --memory', 'limit-memory', '512M'],
  ['--memory-reservation', 'reserve-memory', '256M'],
  ['--cpus', 'limit-cpu', '0.5'],
  ['--pids-limit', 'limit-pids', '100'],
  ['--restart', 'restart-condition', 'on-failure'],
  ['--stop-timeout', 'stop-grace-period', '30s'],
  ['--add-host', 'host', 'db:10.0.0.5'],
  ['--group-add', 'group', 'audio'],
  ['--dns-opt', 'dns-option', 'ndots:1'],
  ['--net', 'network', 'backend'],
  ['--network-alias --net-alias', 'network', 'name=backend,alias=db'],
  ['-p -P --publish-all', 'publish', '8080:80'],
  ['-e', 'env', 'NAME=value'],
  ['-l', 'label', 'name=value'],
  ['--platform', 'constraint', 'node.platform.arch==aarch64'],
  ['--device', 'label', 'skep.devices=/dev/ttyUSB0'],
  ['--device-cgroup-rule', 'label', `'skep.device-cgroup-rules=c 189:* rwm'`],
  ['--gpus', 'label', 'skep.cdi-devices=gpu=all'],
  ['--privileged', 'label', 'skep.privileged=true'],
  ['--pull', 'label', 'skep.pull=missing'],
]

/**
 * Returns the service flag together with its equivalent `docker run` flags, which are used for
 * hints in error messages. The flag `--x-add` of `service update` has the same equivalents as the
 * flag `--x` of `service create`.
 */
export function withRunFlagHints(flag: Flag): Flag {
  const name = flag.name.replace(/-add$/, '')
  const replaces = equivalents
    .filter(([, equivalent]) => equivalent === name)
    .map(([runFlags, , value]) => ({ runFlags: runFlags.split(' '), value }))
  return replaces.length === 0 ? flag : { ...flag, replaces }
}
