// The draft that a store makes: a layer of its own over the layers below, which stay as they are.

import type { ClusterObject, ObjectKind } from '../object/object.ts'
import { levelOfKind, objectKinds } from '../object/object.ts'
import type { Change } from './change.ts'
import type { Draft, Unstamped } from './draft.ts'
import { Layer, viewOf } from './layer.ts'
import { requireLevel } from './level.ts'

/** A draft over a view that is made of layers, topmost first. */
export function draftOver(
  below: readonly Layer[],
  options: Pick<Draft, 'index' | 'nowMs' | 'zoneOffset'>,
): Draft {
  const { index, nowMs, zoneOffset } = options
  const layer = new Layer()
  const view = viewOf([layer, ...below])
  // Added to the view, which is the draft's own: there is a draft for each command, and a copy costs.
  const draft: Draft = Object.assign(view, {
    index,
    nowMs,
    zoneOffset,
    put: <T extends ClusterObject>(object: Unstamped<T>): T => {
      requireLevel(draft, levelOfKind[object.kind])
      const before = view.get(object.kind, object.id)
      const createdAtMs = before?.createdAtMs ?? nowMs
      const stamped = { ...object, version: index, createdAtMs, updatedAtMs: nowMs } as unknown as T
      layer.put(stamped, index, before)
      return stamped
    },
    remove: (kind: ObjectKind, id: string) => {
      const before = below.map((each) => each.mark(kind, id)).find(Boolean)?.object
      if (before === undefined) layer.forget(kind, id)
      else layer.remove(kind, id, index, before)
    },
    changes: () => changesOf(layer),
  })
  return draft
}

function changesOf(layer: Layer): readonly Change[] {
  const changes: Change[] = []
  for (const kind of objectKinds) {
    const marks = layer.marks(kind)
    if (marks.size === 0) continue
    for (const [id, { object }] of marks) {
      changes.push(object === undefined ? { type: 'remove', kind, id } : { type: 'put', object })
    }
  }
  return changes
}
