// Silent resolver: some engines pass on no question of a container whose networks are all internal, not even to a name
// server on those networks. Until the agent answers inside the container it would get SERVFAIL. So a task there is
// given a resolv.conf that leads past the engine, to the agent at the gateway. Pure.
//
// Source: moby's pull requests 47538 (which brought it, also to 23.0 and 25.0) and 47821 (which ended it).

import { posix } from 'node:path'
import type { ContainerSpec } from '../../../core/object/service.ts'
import { formatResolvConf } from '../../../net/dns/resolv-conf.ts'
import { isOlder } from '../../base/api-version.ts'
import { resolvConfPath } from '../task-container.ts'
import type { Helper } from './docker-network.ts'

/** From the first release that has it to the first that has not. */
const releases = [
  { from: '23.0.11', before: '23.1' },
  { from: '25.0.5', before: '25.1' },
  { from: '26.0.0', before: '26.1.3' },
] as const

/** `release`: as the engine says it, "25.0.8" or "26.1.5+dfsg1". */
export function hasSilentResolver(release: string): boolean {
  const [version] = /^\d+\.\d+\.\d+/.exec(release) ?? []
  if (version === undefined) return false
  return releases.some(({ from, before }) => !isOlder(version, from) && isOlder(version, before))
}

/** For a container on these networks of such an engine; undefined where it needs none, or brings its own. */
export function resolvConfPastEngine(
  { dns = {}, mounts = [], secrets = [], configs = [] }: ContainerSpec,
  networks: readonly Pick<Helper, 'isInternal' | 'gateway'>[],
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
