// Rewrites the durations and secret names in a service's labels so that released agents can read them. Such an agent
// may become the leader at any time in a mixed cluster, or after a rollback. It would throw in its
// controllers at skep.volume.interval=1d or skep.backup.keep=6mo, ignore skep.ingress.idle-timeout=1d,
// and reject the routes of a service with skep.host.hsts=1y30d.

import { nsPerSecond, readDuration, withGoUnits } from '../base/time.ts'
import type { Labels } from '../object/meta.ts'
import type { ServiceSpec } from '../object/service.ts'
import { withShortMonths } from '../object/volume/storage-labels.ts'

const rewriters: ReadonlyMap<string, (value: string) => string> = new Map([
  ['skep.volume.interval', withGoUnits],
  ['skep.volume.failover', withGoUnits],
  ['skep.volume.pause', withGoUnits],
  ['skep.ingress.connect-timeout', withGoUnits],
  ['skep.ingress.idle-timeout', withGoUnits],
  ['skep.ingress.drain-timeout', withGoUnits],
  ['skep.backup.target', (value) => value.replace(/^secret:(?=.)/, '')],
  ['skep.backup.keep', withShortMonths],
  ['skep.host.hsts', (value) => value.replace(/[^\s,;=]+/g, releasedAge)],
])

/** Covers the labels of the container and the volumes too, because the leader lifts them. */
export function withReleasedSpelling(spec: ServiceSpec): ServiceSpec {
  const { container } = spec.task
  const mounts = container.mounts?.map((mount) =>
    mount.volume === undefined ? mount : { ...mount, volume: rewritten(mount.volume) },
  )
  const task = { ...spec.task, container: { ...rewritten(container), ...(mounts && { mounts }) } }
  return { ...rewritten(spec), task }
}

function rewritten<T extends { readonly labels?: Labels }>(owner: T): T {
  if (owner.labels === undefined) return owner
  const entries = Object.entries(owner.labels).map(([label, value]) => [
    label,
    rewriters.get(label)?.(value) ?? value,
  ])
  return { ...owner, labels: Object.fromEntries(entries) }
}

/** Converts the age in an HSTS label to seconds, unless released agents know its form. */
function releasedAge(word: string): string {
  const ns = /^(?:\d{1,4}[dwy]|(?:\d{1,6}[hms]){1,3})$/.test(word) ? undefined : readDuration(word)
  return ns === undefined ? word : String(Math.ceil(ns / nsPerSecond))
}
