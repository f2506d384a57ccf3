// Names the labels that configure a service, although users may write them where the labels of its containers go.

/** The Compose converter moves these from `labels` to the service. */
const movable = /^skep\.(host|ingress|update|schedule)(?=\.|$)/

/** The leader lifts these (core/spec/lifted-labels.ts). */
const lifted = /^skep\.(backup|volume)\./

/** Returns the family of a label that the converter moves, such as "skep.host" for "skep.host.auth". */
export function movedFamilyOf(label: string): string | undefined {
  return movable.exec(label)?.[0]
}

/** Reports whether Skep reads the label only from the service, so that its change needs no new container. */
export function isServiceSetting(label: string): boolean {
  return movable.test(label) || lifted.test(label)
}
