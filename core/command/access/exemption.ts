// Keeps an automatic return from undoing an administrator's decision. The return needs no grants for
// what ran before its rollout, and the author can keep that rollout open for as long as it likes.

import { namespaceLabel } from '../../object/name-scope.ts'
import { isOneOff } from '../../object/one-off.ts'
import { isOpenRollout } from '../../object/rollout-phase.ts'
import type { Draft } from '../../store/draft.ts'
import { historyOf, putHistory } from '../../store/stack-history.ts'
import type { Edit } from './edits.ts'
import { missingGrants } from './grants.ts'
import { isMember, memberNeeds } from './stack.ts'

/**
 * Ends the exemption of a stack's open rollout if an administrator has denied one of its grants, or has
 * changed or removed an object that goes beyond them.
 */
export function endExemptions(draft: Draft, edits: readonly Edit[]): void {
  for (const { before, after } of edits) {
    if (before?.kind === 'stack') endExemption(draft, before.name, () => before.grants)
    if (!isMember(before) || (isMember(after) && after.spec === before.spec)) continue
    if (before.kind === 'service' && isOneOff(before.spec.labels)) continue
    const stack = before.spec.labels[namespaceLabel] ?? ''
    endExemption(draft, stack, () => memberNeeds(before, { view: draft, stack }))
  }
}

function endExemption(draft: Draft, stack: string, needs: () => readonly string[]): void {
  const [history, grants] = [historyOf(draft, stack), draft.get('stack', stack)?.grants]
  if (history === undefined || grants === undefined) return
  // Any later pilot, and the promotion, can return to what ran before the first pilot.
  const isOpen = history.rollout.author.type !== 'socket' && isOpenRollout(history.rollout)
  if (!isOpen && history.pilot === undefined) return
  if (missingGrants(needs(), grants).length === 0) return
  const { isExempt: _isExempt, ...rollout } = history.rollout
  putHistory(draft, stack, { ...history, rollout: { ...rollout, hadDrifted: true } })
}
