// Determines the resource limits (ulimits) of a container's processes. A limit that the kernel
// would reject is rejected here, because the launcher could report only an error number.

import { CodedError } from '../../../../core/base/error.ts'
import type { Ulimit } from '../../../../core/object/service.ts'
import { readTextIfAny } from '../../../../net/linux/kernel-files.ts'
import { isInUserNamespace } from '../../../../net/linux/user-namespace.ts'
import { formatUlimit, invalidUlimit, ulimitAmount, ulimitNames } from '../../ulimits.ts'
import { ownCapabilities } from './capabilities.ts'

/** The facts that determine which limits the agent can give to a container. */
export interface HostLimits {
  /** The text of the agent's /proc/self/limits. */
  readonly own: string
  /** Whether the agent may exceed its own hard limits. */
  readonly canRaise: boolean
  /** The sysctl fs.nr_open, which no process can exceed. */
  readonly openFilesMax: number
}

/**
 * The default limit on open files, which is the same as in systemd and in Docker with containerd 2.
 * The soft limit is low, because old programs close every possible descriptor in a loop.
 */
const openFiles = { soft: 1_024, hard: 524_288 } as const

/**
 * Returns the requested limits, and a default for nofile so that the container does not inherit the
 * agent's limit. Throws `invalid-argument` or `failed-precondition`.
 */
export function resourceLimits(
  asked: readonly Ulimit[],
  host = readHostLimits(),
): readonly Ulimit[] {
  for (const limit of asked) check(limit, host)
  if (asked.some(({ name }) => name === 'nofile')) return asked
  const hard = Math.min(openFiles.hard, ownHardLimit('nofile', host))
  return [{ name: 'nofile', soft: Math.min(openFiles.soft, hard), hard }, ...asked]
}

function check(limit: Ulimit, host: HostLimits): void {
  const invalid = invalidUlimit(limit)
  if (invalid !== undefined) throw new CodedError('invalid-argument', invalid)
  const { name } = limit
  const reject = (max: number, why: string, remedy: string): CodedError =>
    new CodedError(
      'failed-precondition',
      `cannot set ulimit ${formatUlimit(limit)}: ${why}; set the ulimit to at most ${max}, or ${remedy}`,
    )
  const [hard, own] = [ulimitAmount(limit.hard), ownHardLimit(name, host)]
  if (hard > own && !host.canRaise) {
    const remedy = `raise the limit of the agent (Limit${name.toUpperCase()} in its systemd unit, or the limit of the container that it runs in)`
    throw reject(own, 'the agent on this node is not allowed to exceed its own limit', remedy)
  }
  if (name === 'nofile' && hard > host.openFilesMax) {
    const why = "it exceeds the maximum of this node's kernel"
    throw reject(host.openFilesMax, why, 'raise the sysctl fs.nr_open on the node')
  }
}

/** /proc/self/limits has a heading, and then one row for each limit in the order of the numbers. */
function ownHardLimit(name: string, { own }: HostLimits): number {
  const row = own.split('\n')[ulimitNames.indexOf(name) + 1] ?? ''
  const [, hard] = / (?:\d+|unlimited) +(\d+)\b/.exec(row) ?? []
  return hard === undefined ? Number.POSITIVE_INFINITY : Number(hard)
}

function readHostLimits(): HostLimits {
  return {
    own: readTextIfAny('/proc/self/limits'),
    // The kernel requires the capability in the initial user namespace.
    canRaise: ownCapabilities().has('SYS_RESOURCE') && !isInUserNamespace(),
    openFilesMax: Number(readTextIfAny('/proc/sys/fs/nr_open')) || Number.POSITIVE_INFINITY,
  }
}
