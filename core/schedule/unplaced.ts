// The reason why the scheduler has found no node for a task, and its text in the task's status. Released
// leaders store only the text, so this file holds both the formatter and the only decoder.

export type Unplaced =
  /** `counts` are Swarm's counts of the unsuitable nodes. Both texts are empty if there are no nodes. */
  | { readonly type: 'unsuitable'; readonly counts: string; readonly advice: string }
  /** Some nodes have yet to answer whether they have the task's paths. */
  | { readonly type: 'unchecked'; readonly advice: string }

const unchecked = 'paths not checked yet'

export function formatUnplaced(unplaced: Unplaced): string {
  const { advice } = unplaced
  const counts = unplaced.type === 'unchecked' ? unchecked : unplaced.counts
  return `no suitable node${counts === '' ? '' : ` (${counts})`}${advice === '' ? '' : `: ${advice}`}`
}

/** Decodes the error of a task's status. Returns undefined for any other error. */
export function parseUnplaced(error: string): Unplaced | undefined {
  const match = /^no suitable node(?: \(([^)]*)\))?(?:: (.*))?/s.exec(error)
  if (match === null) return undefined
  const [, counts = '', advice = ''] = match
  return counts === unchecked
    ? { type: 'unchecked', advice }
    : { type: 'unsuitable', counts, advice }
}
