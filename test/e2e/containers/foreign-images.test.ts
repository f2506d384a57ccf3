// Tests the error for an image that was built for another processor, on both runtimes.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { architectureName } from '../../../agent/containers/images/platform.ts'
import { startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const engine = await startEngine(lab.host(1))
const [builtIn, docker] = await Promise.all([
  startAgent(lab.host(0)),
  startAgent(lab.host(1), { engine }),
])
await builtIn.mustCli('init')
await docker.mustCli('join', await builtIn.mustCli('token', 'worker', '-q'))

// No emulator knows this value of e_machine.
const foreign = join(lab.directory, 'busybox')
writeFileSync(foreign, readFileSync('/bin/busybox').fill(0x77, 18, 20))
// The programs of the second image run, as they would with an emulator.
for (const [name, program] of [
  ['localhost/app:1', foreign],
  ['localhost/emulated:1', '/bin/busybox'],
] as const) {
  const layers = [imageArchive(shellImage(), program)]
  const input = savedImage({ layers, names: [name], architecture: 's390x' })
  await mustDocker({ host: builtIn.url, input }, 'load')
}
const explained = new RegExp(
  `exec format error: the image is for linux/s390x, but this node is linux/${architectureName()}; use an image for`,
)

/** Runs a task on each node, and returns the errors of the two tasks. */
async function errorsOf(name: string, ...words: readonly string[]): Promise<readonly string[]> {
  const flags = ['--detach', '--no-resolve-image', '--mode=global', '--restart-condition=none']
  await builtIn.mustCli('service', 'create', ...flags, '--name', name, ...words)
  const format = ['--no-trunc', '--format', '{{.CurrentState}} {{.Error}}']
  const describe = (): Promise<string> => builtIn.mustCli('service', 'ps', ...format, name)
  return waitFor({ what: `failures of ${name}`, timeoutMs: 90_000, describe }, async () => {
    const failed = (await describe()).split('\n').filter((line) => line.startsWith('Failed'))
    return failed.length === 2 ? failed : undefined
  })
}

t.test('the error of a task names both platforms', async (t) => {
  for (const [name, ...flags] of [['plain'], ['init', '--init'], ['tty', '--tty']] as const) {
    const errors = await errorsOf(name, ...flags, 'localhost/app:1', 'true')
    for (const error of errors) t.match(error, explained, name)
  }
  t.match(await builtIn.mustCli('service', 'ps', 'plain'), /"the image is for linux\/s390x, but/)
})

t.test('the error names both platforms even if there is no log', async (t) => {
  for (const error of await errorsOf('mute', '--log-driver=none', 'localhost/app:1', 'true'))
    t.match(error, /exec format error.*: the image is for linux\/s390x/)
})

t.test('a program that the node can execute runs, and keeps its own error', async (t) => {
  for (const error of await errorsOf(
    'runs',
    'localhost/emulated:1',
    'sh',
    '-c',
    'echo no; exit 1',
  )) {
    t.match(error, /"task: non-zero exit \(1\)"$/)
  }
})

t.test('the error of a standalone container names both platforms', async (t) => {
  const ended = await builtIn.cli('container', 'run', '--rm', 'localhost/app:1', 'true')
  t.match(ended, { code: 125, stderr: explained })
})
