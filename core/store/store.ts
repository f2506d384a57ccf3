// The Store holds a manager's cluster objects in two layers. The lower layer is the committed
// state. On the leader, the upper layer holds proposed changes that are not yet committed. Commands
// and controllers see both layers, so a command does not have to wait for the previous command to
// commit. Readers see only the committed state.

import { noZones, type ZoneOffset } from '../base/time-zone.ts'
import type { ClusterObject, ObjectKind } from '../object/object.ts'
import { objectKinds } from '../object/object.ts'
import { noWallOffset, type WallOffset } from '../object/timeline.ts'
import type { Applied, Change } from './change.ts'
import type { Draft } from './draft.ts'
import { Layer, viewOf } from './layer.ts'
import { draftOver } from './layered-draft.ts'
import type { View } from './view.ts'

export class Store {
  #committed = new Layer()
  #proposed = new Layer()
  #appliedIndex = 0
  /** The time zone rules that drafts use. */
  readonly zoneOffset: ZoneOffset
  readonly #wall: () => WallOffset

  constructor(zoneOffset: ZoneOffset = noZones, wall: () => WallOffset = () => noWallOffset) {
    this.#wall = wall
    this.zoneOffset = zoneOffset
  }

  /** The Raft index of the last applied entry. */
  get appliedIndex(): number {
    return this.#appliedIndex
  }

  /** The number of committed objects of all kinds. */
  get objectsCount(): number {
    return objectKinds.reduce((sum, kind) => sum + this.#committed.marks(kind).size, 0)
  }

  /** A view of the committed state. */
  readonly committed: View = viewOf([this.#committed])

  /** A view that includes the leader's uncommitted proposals. */
  readonly newest: View = viewOf([this.#proposed, this.#committed])

  /**
   * Returns a draft that collects the changes for the log entry with this index. The draft is based
   * on the newest view.
   */
  draft(options: { readonly index: number; readonly nowMs: number }): Draft {
    const { zoneOffset } = this
    return draftOver([this.#proposed, this.#committed], {
      ...options,
      wall: this.#wall(),
      zoneOffset,
    })
  }

  /** Records changes that the leader has proposed. `index` is the index of their log entry. */
  propose(index: number, changes: readonly Change[]): void {
    for (const change of changes) {
      const [kind, id] = keyOf(change)
      const hidden = this.newest.get(kind, id)
      if (change.type === 'put') this.#proposed.put(change.object, index, hidden)
      else this.#proposed.remove(kind, id, index, hidden)
    }
  }

  /** Discards all proposals after leadership was lost. */
  dropProposed(): void {
    for (const kind of objectKinds) {
      for (const id of [...this.#proposed.marks(kind).keys()]) this.#proposed.forget(kind, id)
    }
    this.#proposed.invalidateTokens()
  }

  /**
   * Applies a committed entry. Entries must arrive in order, and entries that were already applied
   * are ignored.
   */
  apply(index: number, changes: readonly Change[]): readonly Applied[] {
    if (index <= this.#appliedIndex) return []
    this.#appliedIndex = index
    return changes.map((change) => {
      const [kind, id] = keyOf(change)
      const before = this.#committed.mark(kind, id)?.object
      if (change.type === 'put') this.#committed.put(change.object, index)
      else this.#committed.forget(kind, id)
      if ((this.#proposed.mark(kind, id)?.index ?? Infinity) <= index) {
        this.#proposed.forget(kind, id)
      }
      return { index, before, after: change.type === 'put' ? change.object : undefined }
    })
  }

  /**
   * Returns all committed objects sorted by kind and ID, so the result is the same on every
   * manager.
   */
  dump(): readonly ClusterObject[] {
    return objectKinds.flatMap((kind) =>
      [...this.committed.all(kind)].sort((a, b) => (a.id < b.id ? -1 : 1)),
    )
  }

  /**
   * Replaces the whole state with a snapshot taken at this index. Returns the resulting changes.
   */
  restore(index: number, objects: readonly ClusterObject[]): readonly Applied[] {
    this.dropProposed()
    const gone = new Map<string, ClusterObject>()
    for (const kind of objectKinds) {
      for (const [id, { object }] of [...this.#committed.marks(kind)]) {
        if (object !== undefined) gone.set(`${kind}/${id}`, object)
        this.#committed.forget(kind, id)
      }
    }
    const applied: Applied[] = []
    for (const object of objects) {
      this.#committed.put(object, index)
      const key = `${object.kind}/${object.id}`
      const before = gone.get(key)
      gone.delete(key)
      if (before?.version !== object.version) applied.push({ index, before, after: object })
    }
    for (const before of gone.values()) applied.push({ index, before, after: undefined })
    this.#appliedIndex = index
    return applied
  }
}

function keyOf(change: Change): [ObjectKind, string] {
  return change.type === 'put' ? [change.object.kind, change.object.id] : [change.kind, change.id]
}
