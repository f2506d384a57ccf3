// Checks that output arrives complete and in order when the CLI switches from direct writes to
// Node's stream.

import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import t from 'tap'
import { scratchDirectory } from '../../support/scratch.ts'

/**
 * Runs a shell command line in which the function `write` prints `count` numbered lines, one write
 * per line.
 */
function shell(line: string, count: number): ReturnType<typeof spawnSync> {
  const script = `
    import { processIo } from '${join(import.meta.dirname, '../../../agent/cli/process-io.ts')}'
    const { stdout } = processIo({})
    for (let at = 0; at < ${count}; at++) {
      if (at % 2 === 0) stdout.write('ä' + at + '\\n')
      else stdout.writeVerbatim(Buffer.from('ä' + at + '\\n'))
      await stdout.drained()
    }`
  const write = 'write() { "$0" --no-warnings --input-type=module -e "$1"; }; set -o pipefail'
  const words = ['-c', `${write}; ${line}`, process.execPath, script]
  return spawnSync('bash', words, { encoding: 'utf8' })
}

t.test('short and long outputs arrive complete', async (t) => {
  for (const count of [3, 30_000]) {
    const lines = Array.from({ length: count }, (_, at) => `ä${at}\n`).join('')
    t.ok(shell('write "$1" | cat', count).stdout === lines, `${count} lines`)
  }
})

t.test('a closed pipe causes a silent exit, and a full disk causes an error message', async (t) => {
  t.match(shell('write "$1" | true', 30_000), { status: 141, stderr: /^$/ })
  t.match(shell('write "$1" >/dev/full', 1), { status: 1, stderr: 'cannot write the output' })
})

t.test(
  'unread input is noticed without waiting for it, and stays for the next reader',
  async (t) => {
    const source = join(import.meta.dirname, '../../../agent/cli')
    const script = `
    import { countUnreadBytes } from '${source}/client/raw-terminal.ts'
    import { processIo } from '${source}/process-io.ts'
    console.log(await processIo({ countUnreadBytes }).stdin.hasUnread())`
    const directory = scratchDirectory(t)
    const lines = [
      'ask() { "$0" --no-warnings --input-type=module -e "$1"; }',
      'ask "$1" </dev/null',
      'echo row >file; { ask "$1"; cat; } <file',
      'mkfifo pipe; exec 3<>pipe; ask "$1" <&3',
      'echo piped >&3; ask "$1" <&3; head -n 1 <&3',
    ]
    const words = ['-c', lines.join('\n'), process.execPath, script]
    const { stdout } = spawnSync('bash', words, { encoding: 'utf8', cwd: directory })
    t.equal(stdout, 'false\ntrue\nrow\nfalse\ntrue\npiped\n')
  },
)
