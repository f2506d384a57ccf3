// Finds out what a command has changed, for the authorization and the audit trail.

import type { ClusterObject } from '../../object/object.ts'
import type { Draft } from '../../store/draft.ts'
import type { CommandAnswer } from '../command.ts'

/** An object before and after a command. */
export interface Edit {
  readonly before: ClusterObject | undefined
  readonly after: ClusterObject | undefined
}

export interface Outcome {
  readonly answer: CommandAnswer
  readonly edits: readonly Edit[]
}

/** Runs a command, and pairs each of its changes with the object that it replaces. */
export function runWatched(draft: Draft, run: (watched: Draft) => CommandAnswer): Outcome {
  const originals = new Map<string, ClusterObject | undefined>()
  const note = (kind: ClusterObject['kind'], id: string): void => {
    if (!originals.has(`${kind} ${id}`)) originals.set(`${kind} ${id}`, draft.get(kind, id))
  }
  // The draft itself writes the cluster object when it raises the state level.
  note('cluster', draft.cluster()?.id ?? '')
  const answer = run({
    ...draft,
    put: (object) => {
      note(object.kind, object.id)
      return draft.put(object)
    },
    remove: (kind, id) => {
      note(kind, id)
      draft.remove(kind, id)
    },
  })
  // The draft may also hold the changes of earlier steps of a rollout.
  const edits = draft.changes().flatMap((change) => {
    const { kind, id } = change.type === 'put' ? change.object : change
    const edit = { before: originals.get(`${kind} ${id}`), after: draft.get(kind, id) }
    return originals.has(`${kind} ${id}`) && edit.before !== edit.after ? [edit] : []
  })
  return { answer, edits }
}
