// Maps a problem to the screen of the web UI that shows its object. The web UI's list of problems
// and the links in alerts both use it. This file also runs in browsers, so it imports nothing.

export interface LinkedCondition {
  readonly id: string
  readonly kind: string
  readonly subject: string
  /** The name of the affected service, if it still exists. */
  readonly service?: string | undefined
  /** The name or the short ID of the affected node, if it still exists. */
  readonly node?: string | undefined
}

/** Returns a URL fragment such as "#/service/web". "#/" is the screen that lists all problems. */
export function conditionFragment(condition: LinkedCondition): string {
  const { id, kind, subject, service, node } = condition
  if (kind === 'stack' || kind === 'stack-source') return fragmentOf('stack', subject)
  // The subject of these problems is a backup target or the cluster state, and not a volume.
  if (
    id.startsWith('volume-backup:target:') ||
    (kind === 'backup-repository' && !id.endsWith(subject))
  )
    return '#/volumes'
  if (kind === 'backup') return '#/volumes'
  if ((kind.startsWith('volume-') && kind !== 'volume-outside') || kind === 'backup-repository')
    return fragmentOf('volume', subject)
  if (/^(host|certificate|route|blocked):/.test(id)) return fragmentOf('domain', domainOf(subject))
  if (kind === 'authority') return '#/domains'
  if (kind === 'access-key') return '#/access'
  if (service !== undefined) return fragmentOf('service', service)
  return node === undefined ? '#/' : fragmentOf('node', node)
}

/** Returns the fragment of an object's screen. The name may contain any character. */
export function fragmentOf(screen: string, name: string): string {
  return `#/${screen}/${encodeURIComponent(name.toWellFormed())}`
}

/** Returns the domain of a route such as "shop.example/api" or "[::1]/api". */
export function domainOf(route: string): string {
  return route.replace(/\/.*/s, '').replace(/^\[(.*)\]$/, '$1')
}
