// Tests autolock. A restarted manager waits for its unlock key and reports that with Swarm's
// message, while its containers keep running and are restarted after a crash. The last tests check
// that a stolen disk reveals no sensitive data.

import { spawn, spawnSync } from 'node:child_process'
import { cpSync, existsSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import t from 'tap'
import { agentCommand } from '../../support/agent.ts'
import { findWords, readAllFiles, readRecoverableData } from '../../support/stolen-disk.ts'
import { waitFor } from '../../support/wait.ts'
import { openBareNode, openOneNode, shell, web1 } from '../support/one-node.ts'

const locked =
  'Error response from daemon: Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.'

const node = await openOneNode(t)

/** `docker swarm unlock` with the key on stdin. */
function unlock(key: string): { readonly status: number | null; readonly stderr: string } {
  const args = ['--host', node.agent.url, 'swarm', 'unlock']
  return spawnSync('docker', args, { input: `${key}\n`, encoding: 'utf8' })
}

async function updateLock(flag: string): Promise<string> {
  return node.must('swarm', 'update', flag)
}

let key = ''

t.test('enabling autolock prints the unlock key', async (t) => {
  const text = await updateLock('--autolock=true')
  t.match(text, 'Swarm updated.')
  key = /SWMKEY-1-\S+/.exec(text)?.[0] ?? ''
  t.equal((await node.must('swarm', 'unlock-key', '-q')).trim(), key)
})

t.test('a locked manager rejects everything except unlock, info and ping', async (t) => {
  await node.create('web', '--replicas', '2', web1)
  await node.awaitRunning('web', { count: 2 })
  // One second after a change, the worker stores its assignments on disk and, in full, on a tmpfs.
  // Each copy has its own timer. Both files already exist with an empty list, so the test checks
  // their size.
  const directories = [node.agent.stateDirectory, dirname(node.agent.socket)]
  await waitFor({ what: 'stored assignments', timeoutMs: 10_000 }, async () => {
    const found = await node.host.run([
      'find',
      ...directories,
      '-name',
      'assignments',
      '-size',
      '+500c',
    ])
    return new Set(found.stdout.trim().split('\n')).size === 2
  })
  await node.agent.kill()
  await node.agent.start()
  for (const words of [
    ['node', 'ls'],
    ['service', 'ls'],
    ['service', 'create', web1],
  ]) {
    const ended = await node.docker(...words)
    t.equal(ended.code, 1)
    t.match(ended.stderr, locked, words.join(' '))
  }
  const info = await node.must('info', '--format', '{{.Swarm.LocalNodeState}}')
  t.equal(info.trim(), 'locked')
})

t.test(
  'a container that crashes while the manager is locked restarts as the same task',
  async (t) => {
    const names = await node.containers('web')
    const pid = await node.engineMust('inspect', '--format', '{{.State.Pid}}', names[0] ?? '')
    await node.host.run(['kill', '-9', pid.trim()])
    await waitFor({ what: 'another process of the same task', timeoutMs: 40_000 }, async () => {
      const now = await node
        .engineMust('inspect', '--format', '{{.State.Pid}}', names[0] ?? '')
        .catch(() => '0')
      return Number(now) > 0 && now !== pid
    })
    t.same((await node.containers('web')).toSorted(), names.toSorted())
  },
)

t.test('on a terminal, unlock prompts for the key and does not echo it', async (t) => {
  const wrong = `SWMKEY-1-${'b'.repeat(43)}`
  const command = [...agentCommand(), 'unlock'].join(' ')
  const env = { ...process.env, AGENT_HOST: node.agent.url }
  const terminal = spawn('script', ['-qec', command, '/dev/null'], { env })
  let shown = ''
  terminal.stdout.on('data', (chunk: Uint8Array) => {
    shown += String(chunk)
  })
  const ended = new Promise<number | null>((resolve) => terminal.once('close', resolve))
  await waitFor({ what: 'question', timeoutMs: 30_000, describe: () => shown }, () =>
    shown.includes('Enter unlock key: '),
  )
  terminal.stdin.write(`${wrong}\r`)
  t.equal(await ended, 1)
  t.match(shown, 'swarm could not be unlocked: invalid key provided')
  t.notMatch(shown, /bbb|SWMKEY/)
  t.equal((await node.must('info', '--format', '{{.Swarm.LocalNodeState}}')).trim(), 'locked')
})

t.test(
  'a wrong key and a malformed key get different errors, and the correct key unlocks',
  async (t) => {
    t.match(
      unlock(`SWMKEY-1-${'a'.repeat(43)}`).stderr,
      'swarm could not be unlocked: invalid key provided',
    )
    t.match(unlock('wrong').stderr, 'invalid key string')
    t.equal(unlock(key).status, 0)
    await node.awaitRunning('web', { count: 2 })
    t.match(unlock(key).stderr, 'swarm is not locked')
  },
)

t.test('the unlock key is not stored in the state directory', async (t) => {
  const bytes = Buffer.from(key.slice('SWMKEY-1-'.length), 'base64')
  for (const { path, bytes: content } of readAllFiles(node.agent.stateDirectory)) {
    t.notOk(content.includes(bytes) || content.includes(key), path)
  }
})

t.test('with autolock disabled, a restart needs no key', async (t) => {
  await updateLock('--autolock=false')
  await node.agent.kill()
  await node.agent.start()
  t.equal((await node.docker('node', 'ls')).code, 0)
  await node.awaitRunning('web', { count: 2 })
})

// A node without Docker keeps all container data in its own state directory.

const bare = await openBareNode(node.lab, node.client)
const kinds = ['secret', 'config', 'env', 'arg', 'health', 'label', 'login'] as const

/**
 * Creates a service with a unique marker in each field that could hold a password, and returns the
 * markers.
 */
async function plant(name: string): Promise<readonly string[]> {
  const word = (kind: string): string => `${name}-${kind}-horse`
  for (const kind of ['secret', 'config'] as const) {
    const path = join(bare.host.directory, kind)
    writeFileSync(path, word(kind))
    await bare.must(kind, 'create', `${name}-${kind}`, path)
  }
  const idOf = (kind: string): Promise<string> =>
    bare.must(kind, 'inspect', '--format', '{{.ID}}', `${name}-${kind}`)
  const file = (path: string): object => ({ Name: path, UID: '0', GID: '0', Mode: 0o444 })
  const [secret, config] = [await idOf('secret'), await idOf('config')]
  const container = {
    Image: shell,
    Command: ['sh', '-c', `echo \${#WORD} letters; exec sleep 1d # ${word('arg')}`],
    Env: [`WORD=${word('env')}`],
    Labels: { word: word('label') },
    Healthcheck: { Test: ['CMD-SHELL', `true ${word('health')}`], Interval: 1e9 },
    Secrets: [{ SecretID: secret, SecretName: `${name}-secret`, File: file('word') }],
    Configs: [{ ConfigID: config, ConfigName: `${name}-config`, File: file('/word') }],
  }
  const login = { username: 'bee', password: word('login'), serveraddress: 'localhost:1' }
  const answer = await bare.agent.request({
    method: 'POST',
    path: '/services/create',
    headers: { 'X-Registry-Auth': Buffer.from(JSON.stringify(login)).toString('base64') },
    body: {
      Name: name,
      TaskTemplate: { ContainerSpec: container },
      Mode: { Replicated: { Replicas: 1 } },
    },
  })
  if (answer.status !== 201) throw new Error(`service ${name}: ${answer.status} ${answer.body}`)
  await bare.awaitRunning(name, { count: 1 })
  return kinds.map(word)
}

/** Returns the IDs of the service's running containers. */
async function runningOf(name: string): Promise<readonly string[]> {
  const filter = `label=com.docker.swarm.service.name=${name}`
  const ids = await bare.engineMust('ps', '--quiet', '--filter', filter)
  return ids.split('\n').filter((id) => id !== '')
}

/**
 * Kills the service's container and waits until its replacement has printed the length of the WORD
 * variable.
 */
async function crash(name: string): Promise<void> {
  const [before = ''] = await runningOf(name)
  await bare.engineMust('kill', before)
  await waitFor({ what: `another container of ${name}`, timeoutMs: 40_000 }, async () => {
    const [now = before] = await runningOf(name)
    const letters = `${name}-env-horse`.length
    return now !== before && (await bare.engineMust('logs', now)).includes(`${letters} letters`)
  })
}

t.test(
  'the disk of a manager with autolock reveals no secrets, even together with an older copy',
  async (t) => {
    await bare.must('swarm', 'init')
    await bare.create('plain', shell)
    const early = await plant('early')
    const { stateDirectory } = bare.agent
    await waitFor({ what: 'stored assignments', timeoutMs: 10_000 }, () =>
      existsSync(join(stateDirectory, 'worker/assignments')),
    )
    const token = await bare.must('swarm', 'join-token', '-q', 'manager')
    const before = [...early, token.split('-')[3] ?? '']
    const copy = join(bare.host.directory, 'copy')
    const filter = (path: string): boolean => !/\.sock$|\/bell$/.test(path)
    cpSync(stateDirectory, copy, { recursive: true, filter })
    const found = findWords(readRecoverableData([copy]), before)
    for (const word of before)
      t.match(found.join('\n'), word, 'without autolock, every marker can be read')
    const text = await bare.must('swarm', 'update', '--autolock=true')
    key = /SWMKEY-1-\S+/.exec(text)?.[0] ?? ''
    t.same(
      findWords(readRecoverableData([stateDirectory]), [...before, key]),
      [],
      'no marker can be read once the command has returned',
    )
    const late = await plant('late')
    const check = (what: string): void => {
      t.same(findWords(readRecoverableData([stateDirectory]), [...before, ...late, key]), [], what)
      t.same(
        findWords(readRecoverableData([stateDirectory, copy]), [...late, key]),
        [],
        `${what}, with a copy`,
      )
    }
    check('running')
    await bare.agent.restart('kill')
    t.equal((await bare.must('info', '--format', '{{.Swarm.LocalNodeState}}')).trim(), 'locked')
    await crash('late')
    check('locked')
  },
)

t.test(
  'after a power cut, tasks without sensitive data start and the others wait for the unlock',
  async (t) => {
    await bare.host.powerOff()
    await bare.host.powerOn()
    await bare.agent.start()
    const what = { what: 'the service without passwords', timeoutMs: 40_000 }
    await waitFor(what, async () => (await runningOf('plain')).length > 0)
    t.same(await runningOf('late'), [])
    await waitFor({ what: 'log line of a task that waits for the unlock', timeoutMs: 10_000 }, () =>
      /task.waiting .*unlock: .*command, environment/.test(bare.agent.log()),
    )
    const args = ['--host', bare.agent.url, 'swarm', 'unlock']
    t.equal(spawnSync('docker', args, { input: `${key}\n` }).status, 0)
    for (const name of ['plain', 'early', 'late']) await bare.awaitRunning(name, { count: 1 })
  },
)
