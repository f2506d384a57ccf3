// Records which database a removed service leaves in its volumes, for core/stack/change-warnings.ts.

import { defined } from '../../base/defined.ts'
import { isGoodVersion } from '../../control/version/last-good.ts'
import type { Service } from '../../object/service.ts'
import type { Volume } from '../../object/volume/volume.ts'
import { likelyDatabaseOf } from '../../spec/databases.ts'
import type { Draft } from '../../store/draft.ts'

export function recordLeftDatabase(draft: Draft, service: Service): void {
  const { sources = [] } = likelyDatabaseOf(service.spec) ?? {}
  for (const source of sources) {
    const volume = draft.get('volume', source)
    if (volume === undefined) continue
    // A version that has failed may never have opened the files.
    const proven = isGoodVersion(draft, service, draft.nowMs) ? service.spec : service.healthySpec
    const found = proven && likelyDatabaseOf(proven)
    const database =
      found?.version && found.sources.includes(source)
        ? { title: found.title, version: found.version }
        : undefined
    const { database: _earlier, ...rest } = volume
    draft.put<Volume>({ ...rest, ...defined({ database }) })
  }
}
