// Parses and formats the URL fragment, which selects the screen to show.

const unnamedScreens = [
  'services',
  'stacks',
  'volumes',
  'domains',
  'events',
  'access',
  'help',
] as const

export type Place =
  | { readonly type: 'cluster' | (typeof unnamedScreens)[number] }
  /** For `logs`, an empty name selects the service with the most severe status. */
  | { readonly type: 'service' | 'node' | 'logs'; readonly name: string }

/** Parses a URL fragment. An unknown fragment selects the cluster screen. */
export function parsePlace(hash: string): Place {
  const [, type, name = ''] = hash.split('/')
  const unnamed = unnamedScreens.find((each) => each === type)
  if (unnamed !== undefined) return { type: unnamed }
  if (type !== 'service' && type !== 'node' && type !== 'logs') return { type: 'cluster' }
  try {
    return { type, name: decodeURIComponent(name) }
  } catch {
    return { type, name }
  }
}

export function formatPlace(place: Place): string {
  if (place.type === 'cluster') return '#/'
  const name = 'name' in place ? encodeURIComponent(place.name.toWellFormed()) : ''
  return name === '' ? `#/${place.type}` : `#/${place.type}/${name}`
}

/**
 * Reports whether `agent ui` accepts the string as the name of a service or node. Service names are
 * always accepted, but a node's host name can be any string and may be rejected.
 */
export function isPlainName(name: string): boolean {
  return /^[a-z0-9][\w.-]{0,252}$/i.test(name)
}
