// Records in its volumes what a removed service was, so that `stack down` and `stack deploy` change neither the
// stack's rules nor the version of a database. The record ends with the data.

import { defined } from '../../base/defined.ts'
import { lookUp } from '../../base/look-up.ts'
import { imageLabel } from '../../compose/stack-json.ts'
import { isGoodVersion } from '../../control/version/last-good.ts'
import { namespaceLabel } from '../../object/name-scope.ts'
import { isOneOff } from '../../object/one-off.ts'
import type { Service } from '../../object/service.ts'
import { hasComposeRules } from '../../object/stack.ts'
import { firstVolumeOf } from '../../object/volume/replica-volumes.ts'
import { claimsOf, type LeftService, type Volume } from '../../object/volume/volume.ts'
import { likelyDatabaseOf } from '../../spec/databases.ts'
import type { Draft } from '../../store/draft.ts'
import type { View } from '../../store/view.ts'

export function recordLeftService(draft: Draft, service: Service): void {
  const { spec, imageIds } = service
  const sources = likelyDatabaseOf(spec)?.sources.map(firstVolumeOf) ?? []
  const stack = isOneOff(spec.labels) ? undefined : spec.labels[namespaceLabel]
  const claims = stack === undefined ? [] : draft.tasksOfService(service.id).flatMap(claimsOf)
  // A version that has failed may never have opened the files.
  const proven =
    sources.length > 0 && isGoodVersion(draft, service, draft.nowMs) ? spec : service.healthySpec
  const found = proven && likelyDatabaseOf(proven)
  const { image: name = '' } = proven?.task.container ?? {}
  const image = {
    line: proven?.labels[imageLabel] ?? name,
    name,
    ...defined({ id: lookUp(imageIds, name) }),
  }
  for (const source of new Set([...sources, ...claims.map((each) => each.name)])) {
    const volume = draft.get('volume', source)
    if (volume === undefined) continue
    const { database: earlier, left: before, ...rest } = volume
    const isOwn = found?.sources.map(firstVolumeOf).includes(source) === true
    const own = isOwn && found?.version ? { title: found.title, version: found.version } : undefined
    // Another service of the stack may mount a database's volume too.
    const database = sources.includes(source) ? own : earlier
    const kept = isOwn ? image : sources.includes(source) ? undefined : before?.image
    const left: LeftService | undefined =
      stack === undefined
        ? before
        : { stack, hasComposeRules: hasComposeRules(spec.labels), ...defined({ image: kept }) }
    draft.put<Volume>({ ...rest, ...defined({ database, left }) })
  }
}

/** Returns the latest record of a removed stack whose data still exists. */
export function leftByStack(view: View, stack: string): LeftService | undefined {
  const volumes = view.all('volume').filter(({ left }) => left?.stack === stack)
  return volumes.sort((a, b) => b.version - a.version)[0]?.left
}
