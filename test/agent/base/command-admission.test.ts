// Tests which commands a small machine refuses. The processes run a copy of Node, so that the other
// processes of the test run do not count as commands.

import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { copyFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { scratchDirectory } from '../../support/scratch.ts'

const source = new URL('../../../agent/base/command-admission.ts', import.meta.url)

t.test('a command is refused only if it does not fit beside an earlier command', async (t) => {
  const cwd = scratchDirectory(t)
  copyFileSync(process.execPath, join(cwd, 'agent'))
  const start = async (word: string) => {
    writeFileSync(
      join(cwd, word),
      `import('${source}').then(({ findRefusal }) => {
        process.on('message', ([args, bytes]) => process.send(findRefusal(args, bytes) ?? 'runs'))
        process.send('ready')
      })`,
    )
    const child = spawn('./agent', [word], { cwd, stdio: ['ignore', 'ignore', 'ignore', 'ipc'] })
    t.teardown(() => void child.kill())
    await once(child, 'message')
    const ask = async (bytes: number, args = [word]): Promise<string> => {
      child.send([args, bytes])
      return (await once(child, 'message'))[0]
    }
    return { child, ask }
  }
  await start('daemon')
  await start('__traffic')
  const first = await start('service')
  const second = await start('exec')
  t.equal(await first.ask(1e6), 'runs', "neither the agent's programs nor later commands count")
  t.match(await second.ask(24e6), new RegExp(`only 24 MB .* not run.*\\(PID ${first.child.pid}\\)`))
  t.equal(await second.ask(60e6), 'runs')
  for (const word of ['__copy-files', '--version']) t.equal(await second.ask(1e6, [word]), 'runs')
  first.child.kill()
  await once(first.child, 'exit')
  t.equal(await second.ask(1e6), 'runs', 'a command that has ended does not count')
})
