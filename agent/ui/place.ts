// Place: which screen is shown, as it stands behind the # of the address.

export type Place =
  | { readonly type: 'cluster' | 'services' | 'events' }
  /** Logs without a name are those of the service that is worst off. */
  | { readonly type: 'service' | 'node' | 'logs'; readonly name: string }

/** What names no screen is the cluster's. */
export function parsePlace(hash: string): Place {
  const [, type, name = ''] = hash.split('/')
  if (type === 'services' || type === 'events') return { type }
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

/** True for what `agent ui` takes for a name. Those of services all are; a node names itself. */
export function isPlainName(name: string): boolean {
  return /^[a-z0-9][\w.-]{0,252}$/i.test(name)
}
