// Tests notifications of network changes, in a child process with its own network namespace.

import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import t from 'tap'

const isRoot = process.getuid?.() === 0
const source = join(import.meta.dirname, '../../../../net/linux/netlink/kernel-changes.ts')

t.test(
  'a network change during process exit does not cause a crash',
  { skip: !isRoot },
  async (t) => {
    const program = `
    import { execFileSync } from 'node:child_process'
    import { watchKernelChanges } from ${JSON.stringify(source)}
    watchKernelChanges(() => undefined)
    process.on('exit', () => execFileSync('ip', ['link', 'set', 'lo', 'up']))`
    const flags = [
      '--disable-warning=ExperimentalWarning',
      '--input-type=module',
      '--eval',
      program,
    ]
    const ended = spawnSync('unshare', ['--net', process.execPath, ...flags], { encoding: 'utf8' })
    t.match(ended, { status: 0, stderr: '' })
  },
)
