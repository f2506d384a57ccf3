// Deploys commits from `git http-backend` with the real child process and an in-memory cluster.

import { readFileSync, writeFileSync } from 'node:fs'
import { connect } from 'node:net'
import { join } from 'node:path'
import { type Duplex, duplexPair, Readable } from 'node:stream'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { runStep } from '../../../../agent/local/revision/steps.ts'
import type { RevisionOptions, RevisionStep } from '../../../../agent/stack-source/git/contracts.ts'
import { deployRevision } from '../../../../agent/stack-source/git/deploy-revision.ts'
import { fetchCommit } from '../../../../agent/stack-source/git/fetch-commit.ts'
import { readRef } from '../../../../agent/stack-source/git/read-ref.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { reportedFeatures } from '../../../../core/schedule/features.ts'
import { type Changes, createRepository, startGitServer } from '../../../support/git-server.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { waitFor } from '../../../support/wait.ts'
import { learnLevel, startCluster } from '../../api/api.ts'

const context = {
  settings: { proxies: {} },
  clock: systemClock,
  signal: new AbortController().signal,
}
const deploy = (...grants: string[]): RevisionStep => ({ type: 'deploy', grants })
const compose = (services: object, rest: object = {}): Changes => ({
  'site/compose.yml': JSON.stringify({ services, ...rest }),
})
const composeRules = { 'x-skep-rules': 'compose' }

async function open(t: Test, stack = 'shop') {
  const directory = scratchDirectory(t)
  const server = await startGitServer(directory, {
    intercept: ({ url }, response) =>
      url === '/a.yml' && Boolean(response.end('services: {web: {image: web}}')),
  })
  t.teardown(server.close)
  const api = await startCluster()
  t.teardown(api.close)
  const id = await learnLevel(api, 4)
  const known = api.backend.stale().view.get('node', id).description
  const description = { ...known, engine: { ...known.engine, plugins: reportedFeatures('docker') } }
  await api.backend.submit({ type: 'node.describe', id, address: '127.0.0.1', description })
  const { commit } = createRepository(directory, 'shop')
  const source = { url: server.url('shop'), files: ['site/compose.yml'], env: { SITE: 'berlin' } }
  const sent: Buffer[] = []
  const relay = (connection: Duplex): void => {
    const socket = connect(api.socket).on('error', () => connection.destroy())
    connection.on('data', (bytes) => sent.push(bytes)).on('close', () => socket.destroy())
    connection.pipe(socket).pipe(connection)
  }
  const run = (revision: string, step: RevisionStep, more: Partial<RevisionOptions> = {}) =>
    deployRevision({
      ...context,
      stack,
      source,
      revision,
      auth: undefined,
      step,
      connect: relay,
      ...more,
    })
  // Tables run their steps in this process, because each start of the sources takes a second.
  const runHere = async (changes: Changes, step = deploy()) => {
    const revision = commit(changes)
    const root = await fetchCommit(source, revision, undefined, context)
    const dial = async (): Promise<Duplex> => {
      const [near, far] = duplexPair()
      relay(far)
      return near
    }
    return await runStep({ stack, source, revision, auth: undefined, step }, root, dial)
  }
  const specs = (kind: 'service' | 'config' | 'secret' | 'network') =>
    api.backend
      .stale()
      .view.all(kind)
      .map(({ spec }) => spec)
  return { api, commit, directory, run, runHere, sent, server, specs }
}

t.test('a commit is previewed and deployed, and its successor removes a service', async (t) => {
  const { commit, run, specs } = await open(t)
  const web = { image: 'web:$TAG', ports: ['8080:80'], environment: ['SITE'], configs: ['motd'] }
  const configs = { motd: { file: '../shared/motd' } }
  const first = commit({
    ...compose({ web, old: { image: 'old:1' } }, { configs }),
    'site/.env': 'TAG=1.0\nSITE=ignored',
    'shared/motd': { link: 'texts/../texts/hello' },
    'shared/texts/hello': 'x'.repeat(300_000),
  })
  t.match(await run(first, { type: 'preview' }), {
    type: 'previewed',
    diff: /\+ config shop_motd\n\+ service shop_old\n/,
    grants: ['port:8080/tcp'],
  })
  t.same(await run(first, deploy()), {
    type: 'refused',
    reason: 'it needs port:8080/tcp, which stack shop may not use',
    missingGrants: ['port:8080/tcp'],
  })
  t.same([...specs('service'), ...specs('config')], [], 'nothing has changed')
  const allowed = deploy('port:8000-8100/tcp')
  t.same(await run(first, allowed), { type: 'deployed' })
  const { container } = specs('service').find(({ name }) => name === 'shop_web').task
  t.match(container, { image: 'web:1.0', env: ['SITE=berlin'] })
  t.equal(specs('config')[0].data.length, 300_000)

  const second = commit({ ...compose({ web }, { configs }), 'site/.env': 'TAG=2.0' })
  t.same(await run(second, allowed), { type: 'deployed' })

  t.same(
    specs('service').map(({ name }) => name),
    ['shop_web'],
  )
})

t.test('the URL of a single file is deployed', async (t) => {
  const { run, server } = await open(t)
  const source = { url: server.url('a.yml'), files: [], env: {} }
  const { revision } = await readRef(source, undefined, context)
  t.same(await run(revision, deploy(), { source }), { type: 'deployed' })
})

t.test(
  "relative mounts send the repository's files and keep data in the stack's directory",
  async (t) => {
    const stack = 'a-stack-with-a-rather-long-name'
    const { commit, run, specs } = await open(t, stack)
    const web = { image: 'web', volumes: ['./conf:/conf:ro', './data:/data'] }
    const revision = commit({
      ...compose({ web }, composeRules),
      'site/conf/a-long-name-for-a-file.conf': 'a',
      'site/data/.gitkeep': '',
    })
    const grants = [`bind:/var/lib/skep-projects/${stack}/data/data`]
    const preview = await run(revision, { type: 'preview' })
    t.same(preview.grants, grants)
    t.same(await run(revision, deploy(...grants)), { type: 'deployed' })
    t.match(specs('config'), [{ name: `${stack}_file-` }])
  },
)

t.test("a repository can neither read nor probe the manager's files and variables", async (t) => {
  const { commit, directory, run, runHere, sent, specs } = await open(t)
  const file = join(directory, 'private.yml')
  writeFileSync(file, 'services: {web: {image: stolen}}')
  const up = `${'../'.repeat(9)}${file.slice(1)}`
  const web = { image: 'web' }
  const secret = (path: string): Changes =>
    compose({ web: { ...web, secrets: ['s'] } }, { secrets: { s: { file: path } } })
  const mounted = (source: string): Changes =>
    compose({ web: { ...web, volumes: [`${source}:/x:ro`] } }, composeRules)
  const missing = /the repository has no such file/
  const escaping = /is a link that leads out of the repository/
  const cases: readonly (readonly [Changes, RegExp])[] = [
    [secret(file), missing],
    [secret(up), missing],
    [compose({ web }, { include: [file] }), missing],
    [compose({ web: { extends: { file, service: 'web' } } }), /extends/],
    [compose({ web: { ...web, env_file: file } }), /no such file|not found/],
    [compose({ web: { ...web, security_opt: [`seccomp:${file}`] } }), missing],
    [{ ...secret('l'), 'site/l': { link: file } }, escaping],
    [{ ...secret('l/private.yml'), 'site/l': { link: '../..' } }, escaping],
    [{ ...secret('l'), 'site/l': { link: 'l' } }, /more than 40 links/],
    [{ ...mounted('./d'), 'site/d/l': { link: up } }, escaping],
    [mounted(up), /leads out of the repository/],
    [
      { ...mounted('~/private.yml'), 'site/.env': `HOME=${directory}` },
      /leads out of the repository/,
    ],
  ]
  // The child process inherits this variable, but the Compose files must not see it.
  process.env['SSL_CERT_DIR'] = directory
  t.teardown(() => delete process.env['SSL_CERT_DIR'])
  t.match(await run(commit(compose({ web: { image: `\${SSL_CERT_DIR:?}` } })), deploy()), {
    reason: /SSL_CERT_DIR is missing/,
  })
  for (const [changes, reason] of cases) {
    t.match(await runHere(changes), { type: 'refused', reason }, JSON.stringify(changes))
  }
  t.match(await runHere(compose({ web: { build: directory } })), {
    reason: /a followed stack cannot build images/,
  })
  t.notMatch(Buffer.concat(sent).toString(), /private\.yml|stolen/, 'the manager was never asked')
  t.same([...specs('service'), ...specs('secret'), ...specs('config')], [])
})

t.test('an unusable commit is refused with its reason before anything changes', async (t) => {
  const { commit, run, runHere, specs } = await open(t)
  const web = { image: 'web' }
  const foreign = { secrets: { s: { external: true, name: 'other_s' } } }
  const cases: readonly (readonly [Changes, RegExp])[] = [
    [{}, /^open site\/compose.yml: the repository has no such file$/],
    [compose({ web: { imag: 'x' } }), /^site\/compose.yml:1: services.web.imag is not allowed/],
    [compose({}), /define no service/],
    [
      compose({ web: { ...web, volumes: ['./d:/d'] } }, { 'x-skep-rules': 'swarm' }),
      /site\/d cannot be mounted/,
    ],
    [
      compose({ web }, { networks: { default: { name: 'lan' } } }),
      /only an administrator can create lan/,
    ],
    [
      compose({ web: { ...web, secrets: ['s'], volumes: ['/etc:/x'] } }, foreign),
      /needs bind:\/etc secret:other_s,/,
    ],
  ]
  const networks = specs('network')
  for (const [changes, reason] of cases)
    t.match(await runHere(changes), { type: 'refused', reason })
  t.match(await run(commit({ large: Buffer.alloc(33 * 2 ** 20) }), deploy()), {
    type: 'refused',
    reason: /more than 32 MiB/,
  })
  t.same([specs('service'), specs('network')], [[], networks])
})

t.test("failures of the server and the cluster are not the commit's fault", async (t) => {
  const { api, commit, run, runHere, server } = await open(t)
  const revision = commit(compose({ a: { image: 'a' }, b: { image: 'b' } }))
  const { submit } = api.backend
  const refuseB = (error: CodedError): void => {
    api.backend.submit = (command) =>
      JSON.stringify(command).includes('"shop_b"') ? Promise.reject(error) : submit(command)
  }
  refuseB(new CodedError('forbidden', 'not allowed'))
  t.match(await run(revision, deploy()), {
    type: 'refused',
    reason: /not allowed/,
  })
  refuseB(new CodedError('no-leader', 'no quorum'))
  t.match(await run(revision, deploy()), { type: 'interrupted', reason: /no quorum/ })
  refuseB(new CodedError('unauthenticated', 'the attempt is over'))
  t.match(await runHere({}), { type: 'interrupted', reason: /attempt is over/ })
  const { read } = api.backend
  let reads = 0
  // The rules of the stack are read early, and a failure to read them is reported much later.
  api.backend.read = () =>
    ++reads === 2 ? Promise.reject(new CodedError('resource-exhausted', 'busy')) : read()
  t.match(await runHere({}), { type: 'interrupted', reason: /busy/ })
  const hangUp = { connect: (connection: Duplex) => connection.destroy() }
  t.match(await run(revision, deploy(), hangUp), { type: 'interrupted' })
  t.match(await run('1'.repeat(40), deploy()), { type: 'gone' })
  server.close()
  t.match(await run(revision, deploy()), { type: 'unreachable', reason: /cannot reach/ })
})

t.test('the child process ends at the time limit and when the signal aborts', async (t) => {
  const { commit, run } = await open(t)
  const revision = commit(compose({ web: { image: 'web' } }))
  const children = (): string => readFileSync(`/proc/self/task/${process.pid}/children`, 'utf8')
  let expire = (): void => undefined
  const after = (ms: number, act: () => void) => {
    if (ms > 60_000) expire = act
    return systemClock.after(ms, act)
  }
  t.match(
    await run(revision, deploy(), { clock: { ...systemClock, after }, connect: () => expire() }),
    {
      type: 'failed',
      reason: /took 10 minutes/,
    },
  )
  const kill = (signal: string) => () => {
    const pid = Number(children().trim().split(' ').at(-1))
    t.equal(readFileSync(`/proc/${pid}/oom_score_adj`, 'utf8'), '1000\n')
    process.kill(pid, signal)
  }
  t.match(await run(revision, deploy(), { connect: kill('SIGTERM') }), { type: 'interrupted' })
  t.match(await run(revision, deploy(), { connect: kill('SIGKILL') }), {
    type: 'failed',
    reason: /lack of memory/,
  })
  const controller = new AbortController()
  const abort = () => controller.abort(new Error('deposed'))
  await t.rejects(run(revision, deploy(), { signal: controller.signal, connect: abort }), /deposed/)
  await waitFor(
    { what: 'the end of the child processes', timeoutMs: 20_000 },
    async () => children() === '',
  )
})

t.test('the child process is ended when it needs too much memory', async (t) => {
  const { commit, run } = await open(t)
  function* endless(): Generator<string | Buffer> {
    yield `HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nContent-Length: ${2 ** 30}\r\n\r\n`
    for (let count = 0; count < 1024; count++) yield Buffer.alloc(2 ** 20)
  }
  const connect = (connection: Duplex) => Readable.from(endless()).pipe(connection)
  t.match(await run(commit(compose({ a: { image: 'a' } })), deploy(), { connect }), {
    type: 'failed',
    reason: /more than 384 MiB/,
  })
})

t.test("a file that cannot be downloaded is neither skipped nor the commit's fault", async (t) => {
  const { directory, run } = await open(t)
  const { commit, git } = createRepository(directory, 'partial')
  git('config', 'uploadpack.allowFilter', 'true')
  let count = 0
  // The third request is for .env, whose errors Swarm's rules ignore.
  const server = await startGitServer(directory, {
    intercept: (_, response) => ++count === 3 && Boolean(response.writeHead(502).end()),
  })
  t.teardown(server.close)
  const revision = commit({
    ...compose({ web: { image: 'web' } }, { version: '3.9' }),
    'site/.env': 'A=1',
  })
  const source = { url: server.url('partial'), files: ['site/compose.yml'], env: {} }
  t.match(await run(revision, { type: 'preview' }, { source }), {
    type: 'unreachable',
    reason: /502/,
  })
})
