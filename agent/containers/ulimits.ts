// Names the resource limits of setrlimit(2), and explains why a node rejects a limit. Both runtimes
// report such a failure with the limit's name and a remedy.

import type { Ulimit } from '../../core/object/service.ts'

/** The names of the limits. The index is the RLIMIT_* number. */
export const ulimitNames: readonly string[] = [
  ...['cpu', 'fsize', 'data', 'stack', 'core', 'rss', 'nproc', 'nofile', 'memlock', 'as', 'locks'],
  ...['sigpending', 'msgqueue', 'nice', 'rtprio', 'rttime'],
]

/** Formats a limit in the syntax of --ulimit. */
export function formatUlimit({ name, soft, hard }: Ulimit): string {
  return `${name}=${soft}:${hard}`
}

/** Returns a limit's value as a number that can be compared. A negative value means unlimited. */
export function ulimitAmount(value: number): number {
  return value < 0 ? Number.POSITIVE_INFINITY : value
}

/** Returns an error message if the limit is invalid on every node. */
export function invalidUlimit(limit: Ulimit): string | undefined {
  if (!ulimitNames.includes(limit.name)) {
    return `invalid ulimit type: ${limit.name}; use one of ${ulimitNames.join(', ')}`
  }
  if (ulimitAmount(limit.soft) <= ulimitAmount(limit.hard)) return undefined
  return `cannot set ulimit ${formatUlimit(limit)}: the soft limit exceeds the hard limit; lower the soft limit or raise the hard limit`
}

/**
 * Explains the error with which Docker reports that runc could not set one of `limits`. runc names
 * the limit only by its number. Returns undefined for any other error.
 */
export function explainUlimitError(message: string, limits: readonly Ulimit[]): string | undefined {
  const [, number, reason] = /error setting rlimit type (\d+): ([a-z ]+)/.exec(message) ?? []
  const limit = limits.findLast(({ name }) => name === ulimitNames[Number(number)])
  if (limit === undefined) return undefined
  const setting =
    limit.name === 'nofile'
      ? 'the sysctl fs.nr_open and LimitNOFILE'
      : `Limit${limit.name.toUpperCase()}`
  return (
    invalidUlimit(limit) ??
    `cannot set ulimit ${formatUlimit(limit)}: ${reason}; lower or remove the ulimit, or raise ${setting} in the systemd units of Docker and containerd on this node`
  )
}
