// Checks that no text of the status is a paragraph. Longer advice must be a list (core/status/choices.ts).

import { globSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'

const wordsMax = 35

function isLong(line: string): boolean {
  return line.split(' ').length > wordsMax || line.split('"agent ').length > 3
}

t.test('each line of the status is short, and quotes at most two commands', async (t) => {
  const cwd = join(import.meta.dirname, '../../../core/status')
  const lines = globSync('**/*.ts', { cwd }).flatMap((name) => {
    const source = readFileSync(join(cwd, name), 'utf8').replace(/\$\{[^}]*\}/g, 'X')
    return (source.match(/`.*`|'.*'|".*"/g) ?? []).flatMap((text) => text.split('\\n- '))
  })
  t.ok(lines.length > 500, 'the texts were found')
  t.strictSame(lines.filter(isLong), [])
})
