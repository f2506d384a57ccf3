// Checks that every command has examples in its help, and that each example is a valid command
// line.

import t from 'tap'
import { examplesOf } from '../../../agent/cli/examples.ts'
import { parseFlags } from '../../../agent/cli/flags/flags.ts'
import { splitWords } from '../../../core/base/words.ts'
import { allCommands, manualPages } from '../../../scripts/build/man-pages.ts'

const all = (await allCommands()).map(({ path, command }) => [path, command] as const)

t.test('no command is in the tables twice', async (t) => {
  const paths = all.map(([path]) => path)
  t.strictSame(paths, [...new Set(paths)])
})

for (const [path, command] of all) {
  if (command.isHidden === true) continue
  t.test(`${path} has examples that work`, async (t) => {
    const examples = examplesOf(path)
    t.not(examples.length, 0, 'add some to agent/cli/examples.ts')
    for (const example of examples) {
      t.ok(example.length <= 77, `${example} fits on a terminal`)
      const words = splitWords(example).slice(path.split(' ').length)
      const { rest } = parseFlags(words, {
        flags: command.flags,
        isInterspersed: command.isInterspersed !== false,
      })
      const { min, max = Number.POSITIVE_INFINITY } = command.arguments
      t.ok(rest.length >= min && rest.length <= max, example)
    }
  })
}

t.test('a man page describes a flag with the same text as --help', async (t) => {
  const page = (await manualPages('1')).get('agent-volume-create')
  t.match(page, 'Specify volume driver name (default "local")')
})
