// Works around a bug in some Docker releases. If all networks of a container are internal, Docker's
// resolver forwards no DNS queries, even to a server on those networks. The container would get
// SERVFAIL until the agent serves DNS inside the container. Such a container therefore gets a
// resolv.conf that points directly to the agent at the gateway address.
//
// Moby's pull request 47538 introduced the bug (also in 23.0 and 25.0), and pull request 47821
// fixed it.

import { posix } from 'node:path'
import type { ContainerSpec } from '../../../core/object/service.ts'
import { formatResolvConf } from '../../../net/dns/resolv-conf.ts'
import { isOlder } from '../../base/api-version.ts'
import { resolvConfPath } from '../task-container.ts'
import type { HelperNetwork } from './docker-network.ts'

/** The ranges of affected Docker releases. */
const releases = [
  { from: '23.0.11', before: '23.1' },
  { from: '25.0.5', before: '25.1' },
  { from: '26.0.0', before: '26.1.3' },
] as const

/** Reports whether a Docker release, such as "25.0.8" or "26.1.5+dfsg1", has the resolver bug. */
export function hasResolverBug(release: string): boolean {
  const [version] = /^\d+\.\d+\.\d+/.exec(release) ?? []
  if (version === undefined) return false
  return releases.some(({ from, before }) => !isOlder(version, from) && isOlder(version, before))
}

/**
 * Returns a resolv.conf that bypasses Docker's resolver. Returns undefined if the container is not
 * affected or mounts its own file.
 */
export function bypassResolvConf(
  { dns = {}, mounts = [], secrets = [], configs = [] }: ContainerSpec,
  networks: readonly Pick<HelperNetwork, 'isInternal' | 'gateway'>[],
): string | undefined {
  const gateway = networks[0]?.gateway
  if (gateway === undefined || networks.some(({ isInternal }) => !isInternal)) return undefined
  const targets = [
    ...mounts.map(({ target }) => target),
    ...[...secrets, ...configs].flatMap(({ file }) => file?.name ?? []),
  ]
  if (targets.some((target) => posix.resolve('/', target) === resolvConfPath)) return undefined
  const { search = [], options = [] } = dns
  return formatResolvConf({ resolvers: [gateway], search, options: ['ndots:0', ...options] })
}
