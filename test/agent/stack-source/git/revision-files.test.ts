// Runs `stack deploy` on the files of commits from `git http-backend`, with an in-memory cluster.

import { generateKeyPairSync } from 'node:crypto'
import { chmodSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { systemClock } from '../../../../agent/base/clock.ts'
import { runCli } from '../../../../agent/cli/cli.ts'
import { parseDescription } from '../../../../agent/containers/docker/docker-describe.ts'
import { revisionIo } from '../../../../agent/local/revision/revision-io.ts'
import { fetchCommit } from '../../../../agent/stack-source/git/fetch-commit.ts'
import { reportedFeatures } from '../../../../core/schedule/features.ts'
import { type Changes, createRepository, startGitServer } from '../../../support/git-server.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { learnLevel, startCluster } from '../../api/api.ts'
import { run } from '../../cli/support/memory-io.ts'

const context = {
  settings: { proxies: {} },
  clock: systemClock,
  signal: new AbortController().signal,
}
const compose = (web: object, rest: object = {}): Changes => ({
  'compose.yml': JSON.stringify({ services: { web: { image: 'web', ...web } }, ...rest }),
})
const mounting = (...volumes: string[]): Changes => compose({ volumes })

async function open(t: Test) {
  const directory = scratchDirectory(t)
  const server = await startGitServer(directory)
  t.teardown(server.close)
  const api = await startCluster()
  t.teardown(api.close)
  const id = await learnLevel(api, 4)
  const known = api.backend.stale().view.get('node', id).description
  const description = { ...known, engine: { ...known.engine, plugins: reportedFeatures('docker') } }
  await api.backend.submit({ type: 'node.describe', id, address: '127.0.0.1', description })
  const { commit, git } = createRepository(directory, 'shop')
  git('config', 'uploadpack.allowFilter', 'true')
  const clone = join(directory, 'shop')
  const words = [
    '-H',
    `unix://${api.socket}`,
    'stack',
    'deploy',
    '--resolve-image=never',
    'shop',
    '-c',
  ]
  const outcome = (code: number, output: string): string =>
    code === 0 ? (output.match(/^WARNING.*/gm) ?? []).join('\n') : `REFUSED ${output}`
  /** Returns the warnings, or "REFUSED" and the output. */
  const deploy = async (changes: Changes, env = {}): Promise<string> => {
    const source = { url: server.url('shop'), files: ['compose.yml'] }
    const root = await fetchCommit(source, commit(changes), undefined, context)
    let output = ''
    const io = revisionIo({ root, directory: '/repository' }, env, (text) => {
      output += text
    })
    const code = await runCli([...words, 'compose.yml'], io, async () => [])
    return outcome(code, output)
  }
  const deployClone = async (changes: Changes): Promise<string> => {
    commit(changes)
    const { exitCode, err } = await run([...words, join(clone, 'compose.yml')], {
      isReadingFiles: true,
    })
    return outcome(exitCode, err)
  }
  const all = (kind: 'service' | 'config' | 'secret') => api.backend.stale().view.all(kind)
  const texts = (kind: 'config' | 'secret') =>
    all(kind)
      .map(({ spec }) => Buffer.from(spec.data).toString())
      .sort()
  const container = () => all('service')[0].spec.task.container
  const sources = () => container().mounts.flatMap(({ source }) => source || [])
  const setNode = (runtime: 'docker' | 'embedded', SecurityOptions: readonly string[]) => {
    const { plugins } = parseDescription({ SecurityOptions }).engine
    const engine = { ...known.engine, plugins: [...reportedFeatures(runtime), ...plugins] }
    const description = { ...known, runtime, engine }
    return api.backend.submit({ type: 'node.describe', id, address: '127.0.0.1', description })
  }
  return { setNode, clone, container, deploy, deployClone, server, sources, texts }
}

t.test('a small stack is deployed from a repository above the size limit', async (t) => {
  const { deploy, server, texts } = await open(t)
  const files = { 'conf/a': 'a', 'conf/b/c': 'c', 'conf/d': 'd', large: Buffer.alloc(34 * 2 ** 20) }
  t.equal(await deploy({ ...mounting('./conf:/conf:ro'), ...files }), '')
  t.same(texts('config'), ['a', 'c', 'd'])
  t.equal(
    server.requests.length,
    6,
    'the directories, the Compose file and the mount take two each',
  )
})

const value = 'ENC[AES256_GCM,data:9A==,iv:dANmGoU0rTDEhBTt,tag:6tsRAAx/pCj1WErrN98BiA==,type:str]'
const sopsEnv = `PW=${value}\nsops_mac=${value}\n`
const pointer = `version https://git-lfs.github.com/spec/v1\noid sha256:${'0'.repeat(64)}\nsize 1\n`
const age = 'age-encryption.org/v1\n-> X25519 '
const secret = (web = {}, labels = {}): Changes =>
  compose({ secrets: ['s'], ...web }, { secrets: { s: { file: 'f', labels } } })

t.test('pointers and encrypted files are refused as passwords, and otherwise named', async (t) => {
  const { deploy, deployClone } = await open(t)
  const password = { environment: { DB_PASSWORD_FILE: '/run/secrets/s' } }
  const cases: readonly (readonly [Changes, string, RegExp])[] = [
    [compose({ env_file: 'f' }), sopsEnv, /^REFUSED.*\/f is encrypted with sops/s],
    [compose({ env_file: 'f' }), pointer, /^REFUSED.*\/f is only a pointer/s],
    [secret(password), age, /^REFUSED.*\/f is encrypted with age.*wrong password/s],
    [secret({}, { 'skep.encrypted': 'age' }), pointer, /^REFUSED.*\/f is only a pointer/s],
    [secret(), '-----BEGIN AGE ENCRYPTED FILE-----\n', /^WARNING.*\/f .*"skep.encrypted: age"/],
    [secret(), `sops:\n    mac: ${value}\n`, /^WARNING.*\/f is encrypted with sops/],
    [secret(), JSON.stringify({ sops: { mac: value } }, null, 1), /^WARNING.*sops/],
    [secret(), `[sops]\nmac     = ${value}\n`, /^WARNING.*sops/],
    [secret(password, { 'skep.encrypted': '' }), age, /^$/],
  ]
  for (const [file, f, wanted] of cases) t.match(await deployClone({ ...file, f }), wanted)
  const pictures = { ...mounting('./www:/www:ro'), 'www/a.png': pointer, 'www/b.png': pointer }
  t.match(await deploy(pictures), /^WARNING.*www\/a.png \(and 1 more\) is only a pointer/)
  const variables = { ...compose({ environment: { URL: 'db://me:$PW@db' } }), '.env': sopsEnv }
  t.match(await deploy(variables), /^REFUSED.*\.env is encrypted with sops/s)
  t.equal(await deploy({}, { PW: 'plain' }), '', 'a value that is overridden does no harm')
})

t.test(
  'a mounted private key becomes a secret that any user of the container can read',
  async (t) => {
    const { container, deploy, texts } = await open(t)
    const key = generateKeyPairSync('ed25519').privateKey.export({ type: 'pkcs8', format: 'pem' })
    const files = { 'tls.key': 'binary', 'tls/both.pem': `chain\n${key}`, 'tls/site.pem': 'public' }
    t.equal(await deploy({ ...mounting('./tls.key:/k:ro', './tls:/tls:ro'), ...files }), '')
    t.same([texts('secret'), texts('config')], [['binary', `chain\n${key}`], ['public']])
    t.match(container().secrets, [{ file: { mode: 0o644 } }, { file: { mode: 0o644 } }])
    t.match(await deploy({ 'tls/site.pem': key }), /^WARNING.*agent config rm shop_file-site-pem-/)
    const declared = compose({ configs: ['c'] }, { configs: { c: { file: 'tls/site.pem' } } })
    t.match(await deploy(declared), /^WARNING.*site.pem holds a private key/)
  },
)

t.test('a protected key that loses its mode is named until the service sets one', async (t) => {
  const { container, deployClone } = await open(t)
  const file = join(scratchDirectory(t), 'id')
  const using = (reference: object): Promise<string> =>
    deployClone(compose({ secrets: [{ source: 's', ...reference }] }, { secrets: { s: { file } } }))
  writeFileSync(file, 'password', { mode: 0o600 })
  t.equal(await using({}), '')
  writeFileSync(
    file,
    generateKeyPairSync('ed25519').privateKey.export({ type: 'pkcs8', format: 'pem' }),
  )
  t.match(await using({}), /^WARNING.*id has mode 0600, but secret s gets mode 0444 in web/)
  t.equal(await using({ mode: '0444' }), '')
  t.equal(await using({ mode: '0400', uid: '999' }), '')
  t.has(container().secrets, [{ file: { mode: 0o400, uid: '999' } }])
  chmodSync(file, 0o644)
  t.equal(await using({}), '')
})

t.test("an executable config or secret stays executable under Compose's rules", async (t) => {
  const { container, deploy, deployClone } = await open(t)
  const modes = () => [container().configs[0].file.mode, container().secrets[0].file.mode]
  const using = (file: string, reference = {}): Changes =>
    compose(
      { configs: [{ source: 'c', ...reference }], secrets: ['s'] },
      { configs: { c: { file } }, secrets: { s: { file } } },
    )
  t.equal(await deploy({ ...using('run'), run: '#!/bin/sh' }), '')
  t.same(modes(), [0o444, 0o444])
  await deploy({ run: { executable: '#!/bin/sh' } })
  t.same(modes(), [0o555, 0o555], 'a repository records the mode')
  await deploy(using('run', { mode: '0440' }))
  t.same(modes(), [0o440, 0o555], 'a written mode prevails')
  await deploy({ run: 'data', ...using('run') })
  await deploy({ run: { executable: 'data' } })
  t.same(modes(), [0o444, 0o444], 'a deployed file that is not a program replaces no task')
  for (const _ of [1, 2]) {
    await deploy({ run: { executable: 'echo new' } })
    t.same(modes(), [0o555, 0o555], 'a new script needs no first line')
  }
  const file = join(scratchDirectory(t), 'private')
  writeFileSync(file, '#!/bin/sh', { mode: 0o700 })
  await deployClone(using(file))
  t.same(modes(), [0o555, 0o555], 'every user can run a private script')
  chmodSync(file, 0o600)
  await deployClone(using(file))
  t.same(modes(), [0o444, 0o444], 'every user can read a private file')
})

t.test("an executable config keeps the default mode under Swarm's rules", async (t) => {
  const { container, deploy } = await open(t)
  const stack = compose(
    { configs: ['c'] },
    { 'x-skep-rules': 'swarm', configs: { c: { file: 'run' } } },
  )
  t.equal(await deploy({ ...stack, run: { executable: '#!/bin/sh' } }), '')
  t.equal(container().configs[0].file.mode, 0o444)
})

t.test('the options z and Z cause a warning only where SELinux can deny a mount', async (t) => {
  const warning = /^WARNING: The mount options z and Z .* service web .* container_file_t \/srv\/a$/
  const long = { type: 'bind', source: '/srv/a', target: '/a', bind: { selinux: 'Z' } }
  for (const rules of ['compose', 'swarm']) {
    const { deploy, setNode } = await open(t)
    const warningOf = async (web: object, files: Changes = {}): Promise<string> => {
      const stack = compose(web, { 'x-skep-rules': rules, volumes: { data: {} } })
      const output = await deploy({ ...stack, ...files })
      t.notMatch(output, 'REFUSED')
      return output
        .split('\n')
        .filter((line) => /selinux/i.test(line))
        .join('\n')
    }
    const short = { volumes: ['/srv/a:/a:ro,z', '/srv/b:/a/b', 'data:/data:z'] }
    t.match(await warningOf(short), warning, 'an older agent does not describe SELinux')
    await setNode('docker', ['name=selinux'])
    t.match(await warningOf(short), warning)
    t.match(await warningOf({ volumes: [long] }), warning)
    t.equal(await warningOf({ volumes: ['/srv/a:/a'] }), '')
    t.equal(await warningOf({ ...short, security_opt: ['label:disable'] }), '')
    if (rules === 'compose')
      t.equal(await warningOf({ volumes: ['./sent:/sent:ro,z'] }, { sent: 'text' }), '')
    await setNode('docker', ['name=seccomp'])
    t.equal(await warningOf(short), '')
    await setNode('embedded', ['name=selinux'])
    t.equal(await warningOf({ volumes: [long] }), '')
  }
})

t.test("a writable directory stays in the old clone, and the warning's remedy works", async (t) => {
  const { clone, deploy, deployClone, sources, texts } = await open(t)
  t.equal(await deployClone({ ...mounting('./conf:/conf'), 'conf/site.conf': 'one' }), '')
  t.match(
    await deploy({ 'conf/site.conf': 'two' }),
    /^WARNING.*does not get the repository's \.\/conf\/site.conf.*add ":ro"/,
  )
  t.same(sources(), [`${clone}/conf`])
  t.equal(await deploy(mounting('./conf:/conf:ro')), '')
  t.same([sources(), texts('config')], [[], ['two']])
})

t.test('a file that is added to a data directory is named until it has a mount', async (t) => {
  const { deploy, sources, texts } = await open(t)
  t.equal(await deploy({ ...mounting('./data:/data'), 'data/.gitignore': '*.db' }), '')
  const [, mount = ''] = /a mount such as "(.*?)"/.exec(await deploy({ 'data/a/b': 'b' })) ?? []
  t.equal(await deploy(mounting('./data:/data', mount)), '')
  t.same([sources(), texts('config')], [['/var/lib/skep-projects/shop/data/data'], ['b']])
  t.match(await deploy({ 'data/l': { link: '/l' } }), /^WARNING.*cannot be sent, because .* link/)
  t.equal(await deploy({ ...mounting('./data:/data'), data: undefined }), '')
  t.same(sources(), ['/var/lib/skep-projects/shop/data/data'])
})

t.test('the advice for a writable copy needs no checkout on the manager', async (t) => {
  const { deploy } = await open(t)
  const advice = /from a clone to \/srv\/shop\/d on .*"agent stack allow shop bind:\/srv\/shop\/d"/
  t.match(await deploy({ ...mounting('./d:/d'), 'd/a': 'a' }), advice)
  t.match(await deploy({ 'd/a.sqlite': 'rows' }), advice)
  t.match(await deploy({ d: undefined }), /^REFUSED.*missing or empty in this commit/s)
})
