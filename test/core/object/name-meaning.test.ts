// Tests the precedence between the meanings of a name.

import t from 'tap'
import {
  chooseMeaning,
  type Match,
  type Meaning,
  matchId,
} from '../../../core/object/name-meaning.ts'

const meaning = (match: Match, reference: string): Meaning => ({
  match,
  reference,
  title: `the ${match}`,
})

t.test('each pair of meanings has one winner or is refused, in either order', async (t) => {
  const matches = ['id', 'name', 'short-name', 'container-name', 'id-prefix', 'chance'] as const
  // "<" means that the row wins, "^" that the column wins, and "?" that the name is refused.
  const table = ['?<<<<<', '^??<<<', '^??<?<', '^^^??<', '^^????', '^^^^??']
  const decide = (row: Match, column: Match): string | undefined => {
    try {
      return chooseMeaning('db', [meaning(row, '<'), meaning(column, '^')])?.reference
    } catch {
      return '?'
    }
  }
  t.strictSame(
    matches.map((row) => matches.map((column) => decide(row, column)).join('')),
    table,
  )
})

t.test('a refusal lists a name for each object that remains', async (t) => {
  const all = [meaning('name', 'a'), meaning('name', 'a'), meaning('chance', 'c')]
  t.equal(chooseMeaning('db', all), all[0])
  t.throws(() => chooseMeaning('db', [...all, meaning('short-name', 'b')]), {
    code: 'conflict',
    message: 'db is ambiguous: use a for the name, or b for the short-name',
  })
})

t.test('a short word matches an ID only by chance', async (t) => {
  for (const [name, match] of [
    ['db', 'chance'],
    ['db1', 'chance'],
    ['3f', 'id-prefix'],
    ['cafe', 'id-prefix'],
    ['0123456789ab', 'id'],
    ['', undefined],
  ] as const) {
    t.equal(matchId(name, name.padEnd(25, '0')), match, name)
  }
  t.equal(matchId('db', 'adb'), undefined)
})
