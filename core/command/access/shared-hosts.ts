// Keeps a stack that may serve only a path from changing what other stacks get on that domain. The
// check compares the resulting hosts instead of labels, so one rule covers Skep's, Traefik's and
// Caddy's labels, their defaults, rollbacks and removals. A stack needs no grant to leave a setting as
// it is, or to return it to the value that it would have without the stack.

import { equal } from '../../base/equal.ts'
import { CodedError } from '../../base/error.ts'
import { changedKeys } from '../../base/maps.ts'
import { isHsts } from '../../object/domains/host-middleware.ts'
import { wildcardOver } from '../../object/domains/host-name.ts'
import { belongsTo } from '../../object/stack.ts'
import {
  type Host,
  type Hosts,
  hostsAmong,
  hostsOf,
  nodesOfHost,
  type RouteOwner,
} from '../../store/hosts.ts'
import { formatGrants } from './grants.ts'
import type { Scope } from './scope.ts'

interface SharedSetting {
  readonly words: string
  readonly read: (host: Host | undefined) => unknown
  /** Reports whether the setting of the host `name` applies to the host `other`. */
  readonly reaches: (name: string, other: string) => boolean
}

const sharedSettings: readonly SharedSetting[] = [
  { words: 'HTTPS setting', read: (host) => host?.https, reaches: equal },
  { words: 'nodes', read: (host) => host && nodesOfHost(host), reaches: equal },
  { words: 'HSTS header', read: hstsValues, reaches: equal },
  {
    words: 'HSTS header',
    read: (host) => hstsValues(host).filter((value) => /includeSubDomains/i.test(value)),
    reaches: (name, other) => other.endsWith(`.${name}`),
  },
  {
    words: 'certificate',
    read: (host) => (host !== undefined && 'name' in host.https ? host.https : undefined),
    reaches: (name, other) => wildcardOver(other) === name,
  },
]

/**
 * Throws `forbidden` if the stack's change affects other stacks through a domain for which it lacks
 * the grant. `before` holds the hosts before the change, and the view includes the change.
 */
export function checkSharedHosts(before: Hosts, { view, stack }: Scope): void {
  const after = hostsOf(view)
  const grants = view.get('stack', stack)?.grants ?? []
  const isForeign = ({ spec }: RouteOwner): boolean => !belongsTo(spec, stack)
  const names = changedKeys(before, after).filter((name) => !grants.includes(`host:${name}`))
  if (names.length === 0) return
  const without = hostsAmong(view, isForeign)
  const foreignNames = [...before.values()]
    .filter(({ routes }) => routes.some(({ service }) => isForeign(service)))
    .map(({ name }) => name)
  for (const name of names) {
    const [was, is, alone] = [before, after, without].map((hosts) => hosts.get(name))
    const setting = sharedSettings.find(
      ({ read, reaches }) =>
        !equal(read(is), read(was)) &&
        !equal(read(is), read(alone)) &&
        foreignNames.some((other) => reaches(name, other)),
    )
    const [had, has] = [routeKeys(was), routeKeys(is)]
    const isRouteLost = [...routeKeys(alone)].some((key) => had.has(key) && !has.has(key))
    const words = isRouteLost ? 'routes' : setting?.words
    if (words === undefined) continue
    const text = `stack ${stack} cannot change the ${words} of ${name}, because that affects services outside the stack: keep the domain's current settings, or ask an administrator to allow the whole domain with: agent stack allow ${stack} ${formatGrants([`host:${name}`])}`
    throw new CodedError('forbidden', text)
  }
}

/** A browser applies the HSTS header of any path to the whole domain (RFC 6797, section 5.2). */
function hstsValues(host: Host | undefined): readonly string[] {
  const headers = host?.routes.flatMap(({ route }) => route.responseHeaders ?? []) ?? []
  return [...new Set(headers.filter(isHsts).flatMap(({ value }) => value || []))].sort()
}

function routeKeys(host: Host | undefined): ReadonlySet<string> {
  return new Set(host?.routes.map(({ route, service }) => service.id + route.path))
}
