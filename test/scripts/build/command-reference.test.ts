// Checks that docs/commands.md matches the command tables.

import { readFileSync } from 'node:fs'
import t from 'tap'
import { commandReference, referencePath } from '../../../scripts/build/command-reference.ts'
import { allCommands } from '../../../scripts/build/man-pages.ts'

const text = await commandReference()

t.test('docs/commands.md is up to date', async (t) => {
  t.ok(
    readFileSync(referencePath, 'utf8') === text,
    'docs/commands.md must match the command tables; run "make docs" to regenerate it',
  )
})

t.test('the reference lists every visible command with all of its flags', async (t) => {
  const sections = text.split(/^##+ /m)
  for (const { path, command } of await allCommands()) {
    const section = sections.find((each) => each.startsWith(`${path}\n`))
    t.equal(section === undefined, command.isHidden === true, path)
    const missing = command.flags.filter(
      ({ name }) => !RegExp(`--${name}[ \`]`).test(section ?? ''),
    )
    t.strictSame(missing, [], `flags of ${path}`)
  }
})

t.test('every link in the reference leads to a heading', async (t) => {
  const anchors = [...text.matchAll(/^#+ (.*)$/gm)].map(([, title = '']) =>
    title.toLowerCase().replaceAll(' ', '-'),
  )
  const targets = [...text.matchAll(/\]\(#(.*?)\)/g)].map(([, target = '']) => target)
  t.strictSame(
    targets.filter((target) => !anchors.includes(target)),
    [],
  )
})
