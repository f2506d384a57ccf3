// Checks that the differences which the comparison with Compose accepts are those that the manual lists.

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { accepted } from '../support/compose-oracle/accepted.ts'

t.test('the accepted differences from Compose are exactly the items in the manual', async (t) => {
  const page = readFileSync(join(import.meta.dirname, '../../docs/compose.md'), 'utf8')
  const section = page.split(/^## /m).find((text) => text.startsWith('What still differs')) ?? ''
  const items = section.split(/^- /m).slice(1)
  t.strictSame(
    accepted.map(({ text }) => text),
    items.map((item) => item.replaceAll(/\s+/g, ' ').trim()),
  )
})
