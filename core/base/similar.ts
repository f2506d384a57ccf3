// Finds names that are similar to a misspelled name, for "did you mean ...?" hints.

/**
 * Returns the names that start with `word`, and the names that differ from `word` only by typos.
 */
export function similarNames(word: string, names: readonly string[]): readonly string[] {
  const lower = word.toLowerCase()
  // Allow one typo in a short word and two typos in a long word.
  const slipsMax = lower.length < 5 ? 1 : 2
  return names
    .filter((name) => distance(lower, name) <= slipsMax || name.startsWith(lower))
    .toSorted()
}

/**
 * Returns the similar name with the fewest differences. Of equally close names, it prefers the one
 * that starts with the most characters of `word`.
 */
export function closestName(word: string, names: readonly string[]): string | undefined {
  const lower = word.toLowerCase()
  const shared = (name: string): number => [...`${lower}\0`].findIndex((c, at) => c !== name[at])
  return similarNames(word, names).toSorted(
    (a, b) => distance(lower, a) - distance(lower, b) || shared(b) - shared(a),
  )[0]
}

/** Returns the Levenshtein distance between two words. */
function distance(one: string, other: string): number {
  let row = Array.from({ length: other.length + 1 }, (_, at) => at)
  for (let at = 0; at < one.length; at++) {
    const next = [at + 1]
    for (let to = 0; to < other.length; to++) {
      const replaced = (row[to] ?? 0) + (one[at] === other[to] ? 0 : 1)
      next.push(Math.min(replaced, (row[to + 1] ?? 0) + 1, (next[to] ?? 0) + 1))
    }
    row = next
  }
  return row[other.length] ?? 0
}
