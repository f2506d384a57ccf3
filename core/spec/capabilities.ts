// Normalizes Linux capability names from the form that users write ("net_admin") to the stored form
// ("CAP_NET_ADMIN").

/**
 * Returns the full name of a capability, such as `CAP_NET_ADMIN` for `net_admin`. ALL and RESET get
 * no prefix.
 */
export function normalCapability(text: string): string {
  const upper = text.trim().toUpperCase()
  if (upper === 'ALL' || upper === 'RESET' || upper.startsWith('CAP_')) return upper
  return `CAP_${upper}`
}

/**
 * The capabilities to add and to drop for a new service. If a list contains ALL, its other items
 * are ignored. A capability that is in both lists is added.
 */
export interface Capabilities {
  readonly add: readonly string[]
  readonly drop: readonly string[]
}

/** Returns both lists with full names, sorted and without duplicates. */
export function effectiveCapabilities({ add, drop }: Capabilities): Capabilities {
  const [added = [], dropped = []] = [add, drop].map((names) => {
    const all = new Set(names.map(normalCapability))
    return all.has('ALL') ? ['ALL'] : [...all].sort()
  })
  const kept = new Set(added)
  return {
    add: added.filter((one) => one !== 'RESET'),
    drop: dropped.filter((one) => one !== 'RESET' && !kept.has(one)),
  }
}
