// Parses the placement attributes that an administrator can give a node, in dockerd's syntax. These
// are engine labels (`engine.labels.KEY` in constraints) and generic resources.

/** This type mirrors the one in core/object/node.ts. */
type GenericResource =
  | { readonly type: 'discrete'; readonly kind: string; readonly value: number }
  | { readonly type: 'named'; readonly kind: string; readonly value: string }

export interface NodeTraits {
  readonly labels: Readonly<Record<string, string>>
  readonly generic: readonly GenericResource[]
}

const amountMax = 2 ** 53 - 1

/** Parses `KEY=VALUE,KEY`. Throws if the text is invalid. */
export function parseEngineLabels(text: string): NodeTraits['labels'] {
  return Object.fromEntries(
    pairsOf(text).map(({ name, value }) => {
      if (name === '') throw new Error('must be a comma-separated list of KEY=VALUE')
      return [name, value ?? '']
    }),
  )
}

/**
 * Parses a list such as `ssd=3,gpu=GPU-a,gpu=GPU-b`. A number is a count of interchangeable
 * resources, and any other value names a single resource. Throws if the text is invalid.
 */
export function parseNodeResources(text: string): NodeTraits['generic'] {
  const found = new Map<string, GenericResource[]>()
  for (const { name: kind, value } of pairsOf(text)) {
    if (kind === '' || value === undefined || value === '') {
      throw new Error('must be a comma-separated list of NAME=VALUE')
    }
    const resource: GenericResource = /^\d+$/.test(value)
      ? { type: 'discrete', kind, value: Number(value) }
      : { type: 'named', kind, value }
    if (resource.type === 'discrete' && (resource.value < 1 || resource.value > amountMax)) {
      throw new Error(`${kind} must be between 1 and ${amountMax}`)
    }
    const others = found.get(kind) ?? []
    if (others.some(({ type }) => type !== resource.type)) {
      throw new Error(`${kind} must have either a count or names, not both`)
    }
    if (others.some((other) => other.type === 'discrete' || other.value === value)) {
      throw new Error(`${kind} has a duplicate count or name`)
    }
    found.set(kind, [...others, resource])
  }
  return [...found.values()].flat()
}

function pairsOf(text: string): readonly { readonly name: string; readonly value?: string }[] {
  return text
    .split(',')
    .filter((one) => one !== '')
    .map((one) => {
      const cut = one.indexOf('=')
      return cut < 0 ? { name: one } : { name: one.slice(0, cut), value: one.slice(cut + 1) }
    })
}
