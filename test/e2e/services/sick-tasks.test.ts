// Tests that a task which does not become healthy or cannot start can be examined from a manager on
// another node.

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { imageArchive, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const [manager, worker] = await Promise.all([startAgent(lab.host(0)), startAgent(lab.host(1))])
await manager.mustCli('init')
await worker.mustCli('join', await manager.mustCli('token', 'worker', '-q'))
const archive = join(worker.host.directory, 'shell.tar')
const files = [
  // The image has no C library, so a dynamically linked program lacks its loader.
  { path: 'bin/dynamic', mode: 0o755, content: readFileSync('/usr/bin/env') },
  { path: 'bin/script', mode: 0o755, content: '#!/bin/bash\n' },
]
writeFileSync(archive, imageArchive({ ...shellImage(), files }))
await worker.mustCli('image', 'import', archive, 'shell:1')

function create(name: string, ...args: readonly string[]): Promise<string> {
  const common = ['--detach', '--no-resolve-image', '--constraint', 'node.hostname==n2']
  return manager.mustCli('service', 'create', ...common, '--name', name, ...args)
}

/** Repeats a command on the manager until its output matches, and returns that output. */
function awaitOutput(pattern: RegExp, ...args: readonly string[]): Promise<string> {
  let last = ''
  const what = `${pattern} from ${args.join(' ')}`
  return waitFor({ what, timeoutMs: 60_000, everyMs: 250, describe: () => last }, async () => {
    const { stdout, stderr } = await manager.cli(...args)
    last = stdout + stderr
    return pattern.test(last) && last
  })
}

const program = ['shell:1', 'sh', '-c', 'trap exit TERM; echo "I am $(hostname)"; sleep 999 & wait']
const patient = ['--health-interval', '300ms', '--health-retries', '100000']

t.test('a starting task shows its health check, and accepts exec and logs', async (t) => {
  const check = 'printf "\\033[31mno database\\n at $(date +%s)"; test -e /ok'
  await create('sick', '--mode', 'global', '--health-cmd', check, ...patient, ...program)
  await awaitOutput(/Starting.*"health check: no database at \d+"/, 'service', 'ps', 'sick')
  await awaitOutput(/health check of sick on n2 exited with code 1: no database/, 'status')
  const hostname = await manager.mustCli('exec', 'sick.n2', 'hostname')
  const id = await manager.mustCli('service', 'ps', '-q', 'sick')
  t.match(JSON.parse(await manager.mustCli('inspect', id)), [
    { Status: { Err: undefined, FailedHealthCheck: { ExitCode: 1, Output: /^no database/ } } },
  ])
  t.match(await manager.mustCli('logs', 'sick.n2'), `I am ${hostname}`)
  const follow = ['-H', `unix://${manager.socket}`, 'service', 'logs', '--follow', 'sick']
  const follower = manager.host.start('follower', [...agentCommand(), ...follow])
  t.teardown(() => follower.stop())
  await waitFor({ what: 'a followed line', timeoutMs: 60_000 }, () =>
    follower.log().includes('I am'),
  )
  await manager.mustCli('exec', id, 'touch', '/ok')
  t.notMatch(await awaitOutput(/Running +Running/, 'service', 'ps', 'sick'), 'no database')
})

t.test('an unhealthy task keeps the output, and its successor is the one examined', async (t) => {
  const check = ['--health-cmd', 'test ! -e /broken || { echo disk broken; exit 3; }']
  const fast = ['--health-interval', '200ms', '--health-retries', '2', '--restart-delay', '100ms']
  await create('web', ...check, ...fast, ...program)
  await awaitOutput(/Running +Running/, 'service', 'ps', 'web')
  await manager.mustCli('exec', 'web.1', 'touch', '/broken')
  await awaitOutput(
    /Running +Running.*Failed.*"unhealthy container: disk broken"/s,
    'service',
    'ps',
    'web',
  )
  t.match(
    await manager.mustCli('service', 'ps', '--no-trunc', 'web'),
    'dockerexec: unhealthy container" "the health check exited with code 3: disk broken"',
  )
  const hostname = await manager.mustCli('exec', 'web.1', 'hostname')
  t.equal(await manager.mustCli('logs', '--raw', 'web.1'), `I am ${hostname}`)
  await manager.mustCli('service', 'rm', 'web', 'sick')
})

t.test('a health check that times out leaves no processes', async (t) => {
  const hang = 'echo hanging; (sleep 777 &); setsid sleep 777 | sleep 777 | cat || touch /reacted'
  const check = ['--health-cmd', `test -e /ok || { ${hang}; }`, '--health-timeout', '1s']
  await create('slow', ...check, ...patient, ...program)
  await awaitOutput(/exceeded timeout \(1s\): hanging/, 'service', 'ps', '--no-trunc', 'slow')
  await manager.mustCli('exec', 'slow.1', 'touch', '/ok')
  await awaitOutput(/Running +Running/, 'service', 'ps', 'slow')
  t.notMatch(await manager.mustCli('exec', 'slow.1', 'sh', '-c', 'ps; ls /'), /sleep 777|reacted/)
})

t.test('a missing loader or interpreter is named, and such a task has empty logs', async (t) => {
  const windows = join(worker.host.directory, 'windows.sh')
  writeFileSync(windows, '#!/bin/sh\r\n', { mode: 0o755 })
  const once = ['--restart-condition', 'none']
  await create('elf', ...once, 'shell:1', 'dynamic')
  await create(
    'crlf',
    ...once,
    '--mount',
    `type=bind,src=${windows},dst=/run.sh`,
    'shell:1',
    '/run.sh',
  )
  await create('absent', ...once, 'localhost/absent:1')
  await awaitOutput(/"\/bin\/dynamic needs the ELF loader \/lib\S+/, 'service', 'ps', 'elf')
  await awaitOutput(/Windows line endings/, 'service', 'ps', 'crlf')
  const ran = await manager.cli('exec', 'slow.1', 'script')
  t.equal(ran.code, 127)
  t.match(ran.stdout + ran.stderr, '/bin/script needs the interpreter /bin/bash')
  t.notMatch((await manager.cli('status')).stdout, 'service logs')
  for (const name of ['absent', 'absent.1', 'elf']) {
    t.match(await manager.cli('logs', name), { code: 0, stdout: /^$/, stderr: /^$/ }, name)
  }
})

t.test('a long line has one prefix, even if two tasks write at once', async (t) => {
  const half = 'head -c 20000 /dev/zero | tr "\\0" x'
  const write = ['sh', '-c', `${half}; sleep 1; ${half}; echo; echo done`]
  await create('long', '--replicas', '2', '--restart-condition', 'none', 'shell:1', ...write)
  const output = await awaitOutput(/done.*done/s, 'service', 'logs', '--timestamps', 'long')
  t.equal(output.match(/^\S+ long\.\d\S+ +\| x{40000}$/gm)?.length, 2)
})
