// Parses and formats the URL fragment, which selects the screen to show.

import { fragmentOf } from '../../../core/status/condition-link.ts'

const namedScreens = ['service', 'node', 'stack', 'volume', 'domain', 'logs', 'fleet'] as const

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
  | {
      readonly type: (typeof namedScreens)[number]
      readonly name: string
      /** Selects a node for `logs` and `volume`, or a state of the nodes for `fleet`. */
      readonly only?: string | undefined
    }

/** Parses a URL fragment. An unknown fragment selects the cluster screen. */
export function parsePlace(hash: string): Place {
  const [path = '', only = ''] = hash.split('?only=')
  const [, word, ...rest] = path.split('/')
  const name = rest.join('/')
  const unnamed = unnamedScreens.find((each) => each === word)
  if (unnamed !== undefined) return { type: unnamed }
  const type = namedScreens.find((each) => each === word)
  if (type === undefined || (name === '' && type !== 'logs')) return { type: 'cluster' }
  try {
    return { type, name: decodeURIComponent(name), ...(isPlainName(only) && { only }) }
  } catch {
    return { type, name }
  }
}

export function formatPlace(place: Place): string {
  if (place.type === 'cluster') return '#/'
  return 'name' in place && place.name !== ''
    ? fragmentOf(place.type, place.name) + (place.only ? `?only=${place.only}` : '')
    : `#/${place.type}`
}

/**
 * Reports whether `agent ui` accepts the string as the name of a service or node. Service names are
 * always accepted, but a node's host name can be any string and may be rejected.
 */
export function isPlainName(name: string): boolean {
  return /^[a-z0-9][\w.-]{0,252}$/i.test(name)
}
