// Checks how the commands behave in the client, which has no agent and no native code.

import t from 'tap'
import { nodeCommandNames, runCli } from '../../../agent/cli/cli.ts'
import { parsePlaces } from '../../../agent/cli/containers/copy.ts'
import { connectFailure } from '../../../agent/cli/daemon-host.ts'
import { windowsIo } from '../../../agent/client/windows-io.ts'
import { localCommands } from '../../../agent/local/local-commands.ts'
import { portableCommands } from '../../../agent/local/portable-commands.ts'
import { type MemoryOptions, memoryIo } from '../cli/support/memory-io.ts'

const commands = portableCommands(async () => '')

async function runOnWindows(line: string, options: MemoryOptions = {}) {
  const written = { out: '', err: '' }
  const io = { ...memoryIo(written, options), isClient: true, directory: 'C:\\shop\\sub' }
  const code = await runCli(line.split(' '), windowsIo(io, 'C:\\Users\\anna'), async () => commands)
  return { code, ...written }
}

t.test('each local command is either in the client or explained there', async (t) => {
  t.strictSame(
    [...nodeCommandNames, ...commands.map(({ name }) => name)].sort(),
    localCommands.map(({ name }) => name).sort(),
  )
  t.match(await runOnWindows('init --advertise-addr eth0'), {
    code: 1,
    err: /^"agent init" acts on the machine that runs it, .* Skep client.*AGENT_HOST=ssh:/s,
  })
})

t.test('only commands that connect need a host', async (t) => {
  for (const line of ['status', 'service ls', 'exec web sh']) {
    t.match(await runOnWindows(line), { code: 1, err: /Skep client.*AGENT_HOST=ssh:/s })
  }
  t.match(await runOnWindows('version'), { code: 0, out: 'no agent is reachable' })
  t.match(await runOnWindows('__complete -- service rm w'), { code: 0, out: /^$/, err: /^$/ })
})

t.test(
  'an access key is refused instead of falling back to the rights of AGENT_HOST',
  async (t) => {
    const env = { AGENT_KEY: 'SKEPKEY-1-secret', AGENT_HOST: 'unix:///nonexistent/agent.sock' }
    const { code, err } = await runOnWindows('service ls', { env })
    t.equal(code, 1)
    t.match(err, /cannot use AGENT_KEY.*"Use a key through SSH" in docs\/access-keys.md/)
    t.notMatch(err, 'secret')
  },
)

t.test('a missing ssh is not reported as a stopped agent', async (t) => {
  const cause = Object.assign(new Error('spawn ssh ENOENT'), { code: 'ENOENT' })
  t.match(connectFailure('ssh://n1', cause)?.message, 'ssh is not in the PATH')
})

t.test('the search for a project goes up to the root of the drive', async (t) => {
  const files = { 'C:\\compose.yaml': 'name: a\r\nservices:\r\n  web: {image: web}\r\n' }
  t.match(await runOnWindows('stack config', { files }), { code: 0, out: 'image: web' })
  t.match(await runOnWindows('stack config'), { code: 1, err: 'no Compose file found' })
})

t.test('only the paths among the arguments of a builder are converted', async (t) => {
  let shown: readonly string[] = []
  const showProgram = async (words: readonly string[]): Promise<undefined> => {
    shown = words
  }
  const io = windowsIo({ ...memoryIo({ out: '', err: '' }, {}), showProgram }, '')
  const flags = [
    '--build-arg',
    'A=/C:/a',
    '--secret',
    'id=k,src=/C:/k',
    '--build-context',
    'b=/D:/b',
  ]
  await io.showProgram(['docker', ...flags, '/C:/shop'], { env: {}, isQuiet: true })
  t.equal(
    shown.join(' '),
    'docker --build-arg A=/C:/a --secret id=k,src=C:\\k --build-context b=D:\\b C:\\shop',
  )
})

t.test('cp distinguishes a drive from a container with a one-letter name', async (t) => {
  for (const [line, want] of [
    ['C:\\x c:/y', [{ path: '/C:/x' }, { container: 'c', path: '/y' }]],
    ['c:/y .\\x\\.', [{ container: 'c', path: '/y' }, { path: './x/.' }]],
    ['web:/a\\b c:/y', [{ container: 'web', path: '/a\\b' }, { path: '/C:/y' }]],
    ['\\\\nas\\s\\x web:/', [{ path: '/UNC:/nas/s/x' }, { container: 'web', path: '/' }]],
    ['c:/y -', [{ container: 'c', path: '/y' }, { path: '-' }]],
  ] as const) {
    t.strictSame(parsePlaces(line.split(' '), '/C:/shop'), want, line)
  }
})
