// Records in its volumes what a removed service was, so that `stack down` and `stack deploy` change neither the
// stack's rules nor the version of a database. The record ends with the data.

import { defined } from '../../base/defined.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { isOneOff } from '../../object/one-off.ts'
import type { Service } from '../../object/service.ts'
import { hasComposeRules, imageLabel } from '../../object/stack.ts'
import { formatCheckout, revisionOf } from '../../object/stack-revision.ts'
import { firstVolumeOf } from '../../object/volume/replica-volumes.ts'
import { claimsOf, type LeftService, type Volume } from '../../object/volume/volume.ts'
import { likelyDatabaseOf } from '../../spec/databases.ts'
import { writtenData } from '../../spec/writers.ts'
import { imageOfSpec, provenSpecOf } from '../../stack/major-versions.ts'
import type { Draft } from '../../store/draft.ts'
import { contentOf, historyOf } from '../../store/stack-history.ts'
import type { View } from '../../store/view.ts'

/** Each volume of the stack repeats the list of its services. */
const recordedServicesMax = 100

export function recordLeftService(draft: Draft, service: Service): void {
  const { spec } = service
  const sources = likelyDatabaseOf(spec)?.sources.map(firstVolumeOf) ?? []
  const stack = isOneOff(spec.labels) ? undefined : spec.labels[namespaceLabel]
  // A stopped service may have no tasks left.
  const tasks = draft.tasksOfService(service.id)
  const claims = tasks.flatMap(claimsOf).map(({ name }) => name)
  const others =
    stack === undefined ? [] : [...claims, ...writtenData(spec.task).map(firstVolumeOf)]
  const proven = sources.length > 0 ? provenSpecOf(draft, service, draft.nowMs) : undefined
  const found = proven && likelyDatabaseOf(proven)
  const checkout = sources.length + others.length > 0 ? checkoutOf(draft, stack ?? '') : {}
  const hasFailed = tasks.some(({ status }) => status.state === 'failed')
  for (const source of new Set([...sources, ...others])) {
    const volume = draft.get('volume', source)
    if (volume === undefined) continue
    const { database: earlier, left: before, ...rest } = volume
    const isOwn = found?.sources.map(firstVolumeOf).includes(source) === true
    const own = isOwn && found?.version ? { title: found.title, version: found.version } : undefined
    // Another service of the stack may mount a database's volume too.
    const database = sources.includes(source) ? own : earlier
    // A first version that is still on trial has opened the files too, unless it has failed.
    const first = sources.includes(source) && !hasFailed ? imageOfSpec(service, spec) : undefined
    const known = before?.stack === stack ? before?.image : undefined
    const image = isOwn && proven ? imageOfSpec(service, proven) : (known ?? first)
    const left: LeftService | undefined =
      stack === undefined
        ? before
        : {
            stack,
            hasComposeRules: hasComposeRules(spec.labels),
            ...checkout,
            ...defined({ image }),
          }
    draft.put<Volume>({ ...rest, ...defined({ database, left }) })
  }
}

function checkoutOf(view: View, stack: string): Pick<LeftService, 'origin' | 'services'> {
  const history = historyOf(view, stack)
  const revision = revisionOf(history, history?.current)
  if (revision?.origin.type !== 'files') return {}
  const lines = contentOf(view, revision).services.map(({ spec }) => [
    spec.name,
    spec.labels[imageLabel] ?? '',
  ])
  return {
    origin: formatCheckout(revision.origin),
    ...(lines.length <= recordedServicesMax && { services: Object.fromEntries(lines) }),
  }
}

/** Returns the latest record of a removed stack whose data still exists. */
export function leftByStack(view: View, stack: string): LeftService | undefined {
  const volumes = view.all('volume').filter(({ left }) => left?.stack === stack)
  return volumes.sort((a, b) => b.version - a.version)[0]?.left
}
