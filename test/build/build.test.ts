// Builds the executable from this checkout, and checks its size, its licences and that it starts.

import { spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { zstdDecompressSync } from 'node:zlib'
import t from 'tap'
import { bundle } from '../../scripts/build/bundle.ts'
import { Image, segmentTypes } from '../../scripts/build/elf.ts'
import { nodeLibraries } from '../../scripts/build/node-libraries.ts'
import { build, bytesMax, root } from './run-build.ts'

t.test('dist/agent is one file of at most 100 MB that prints its version', async (t) => {
  const built = build(process.arch)
  t.equal(built.status, 0, built.output)
  const path = join(root, 'dist/agent')
  t.ok(statSync(path).size <= bytesMax, `${statSync(path).size} bytes`)
  const ended = spawnSync(path, ['version'], {
    encoding: 'utf8',
    cwd: '/',
    env: { ...process.env, NODE_DEBUG: 'skep' },
  })
  const { version } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  t.match(ended.stdout, version)
  t.equal(
    ended.stderr,
    '',
    'there is no warning about experimental features or a rejected code cache',
  )
  t.equal(ended.status, 0)
  const help = spawnSync(path, ['stack', 'deploy', '--help'], { encoding: 'utf8', cwd: '/' })
  t.match(
    help,
    { status: 0, stdout: '--compose-file' },
    'a command that is not in the code cache also works',
  )
  t.equal(help.stderr, '')
  const common = ['dl', 'm', 'stdc++', 'gcc_s', 'pthread', 'c']
  const wanted = new Image(readFileSync(path)).needed.map(
    (name) => /^(lib|ld-)?(.+?)\.so/.exec(name)?.[2],
  )
  t.same(wanted.slice(0, -1), common, 'it needs only libraries that a minimal Debian has')
})

t.test('the program headers are where Linux before 5.18 expects them', async (t) => {
  const { segments } = new Image(readFileSync(join(root, 'dist/agent')))
  const [headers, first] = [segmentTypes.headers, segmentTypes.load].map((wanted) =>
    segments.find(({ type }) => type === wanted),
  )
  t.equal(headers.address, first.address - first.offset + segments[0].headerAt)
})

t.test('the executable prints the licences of all bundled packages', async (t) => {
  const ended = spawnSync(join(root, 'dist/agent'), ['licenses'], { encoding: 'utf8' })
  t.match(ended, { status: 0, stderr: '' })
  const { dependencies } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'))
  const titles = [...ended.stdout.matchAll(/^={80}\n(\S+) \S+\n={80}\n\n(.*)/gm)]
  const ofAge = ['ciphers', 'curves', 'hashes', 'post-quantum'].map((name) => `@noble/${name}`)
  t.same(
    titles.map(([, name]) => name),
    [...ofAge, '@scure/base', ...Object.keys(dependencies).sort(), 'Node.js'],
    'there is exactly one licence for each package',
  )
  for (const [, name, line] of titles) t.match(line, /\S/, `${name} has a text`)
  t.match(ended.stdout, 'Apache License')
  // These are data or in the public domain, and Node's notice for ICU covers those of Unicode.
  const exempt = /^(CLDR|ICU4X|SQLite|tzdata|Unicode)/
  for (const { name } of nodeLibraries().filter(({ name }) => !exempt.test(name)))
    t.match(ended.stdout, new RegExp(`^(- )?${name.replace(/_c$/, '')}[, ]`, 'm'), name)
})

t.test('the build refuses a Node with a library whose licence is unknown', async (t) => {
  t.throws(() => nodeLibraries({ ...process.versions, libnew: '1.0' }), /the library libnew/)
})

t.test('the daemon and the commands are separate programs behind a small entry', async (t) => {
  const work = mkdtempSync(`${tmpdir()}/skep-bundle-`)
  t.teardown(() => rmSync(work, { recursive: true, force: true }))
  const { programs, assets } = await bundle(work)
  const sizes = new Map(programs.map(({ name, path }) => [name, statSync(path).size]))
  t.same([...sizes.keys()], ['main', 'commands'])
  t.ok(sizes.get('main') < 5_000, `the entry has ${sizes.get('main')} bytes`)
  // The limit detects an import that pulls in a large part of the daemon.
  t.ok(sizes.get('commands') < 1_950_000, `the commands have ${sizes.get('commands')} bytes`)
  const chunks = new Map([['daemon.cjs', '']])
  for (const name of chunks.keys()) {
    const code = zstdDecompressSync(readFileSync(assets[`${name}.zst`])).toString()
    chunks.set(name, code)
    // A lazy import calls `__require` instead.
    for (const [, next] of code.matchAll(/\brequire\("\.\/(.+?)"\)/g))
      if (!chunks.has(next)) chunks.set(next, '')
  }
  const atStart = [...chunks.values()].join('')
  t.ok(atStart.includes('function startDaemon('), 'the daemon keeps the names of its functions')
  t.notOk(atStart.includes('function openManager('), "a worker does not load the manager's code")
  t.notOk(atStart.includes('function listServices('), 'API handlers are loaded on first use')
  t.notOk(atStart.includes('function scheduleTasks('), 'a worker does not load the scheduler')
  t.notOk(atStart.includes('function readForeignRoutes('), 'nor the parsers of proxy labels')
  for (const name of ['dialWebSocket', 'serveHttpsClient', 'openBridge', 'runHostCommand'])
    t.notOk(atStart.includes(`function ${name}(`), `${name} is loaded on first use`)
  t.ok(atStart.length < 2_000_000, `every daemon loads ${atStart.length} bytes of code`)
})

const isRoot = process.getuid?.() === 0

t.test(
  'the agent from the archive runs on a system without shared libraries',
  { skip: !isRoot },
  async (t) => {
    const directory = mkdtempSync(`${tmpdir()}/skep-archive-`)
    t.teardown(() => rmSync(directory, { recursive: true, force: true }))
    const archive = join(root, 'dist/agent.tar.zst')
    const unpacked = spawnSync('tar', ['--zstd', '-xf', archive, '-C', directory], {
      encoding: 'utf8',
    })
    t.equal(unpacked.status, 0, unpacked.stderr)
    const ended = spawnSync('chroot', [directory, '/opt/skep/agent', 'version'], {
      encoding: 'utf8',
    })
    t.match(ended, { status: 0, stderr: '' })
    const own = readFileSync(join(root, 'dist/LICENSE'), 'utf8')
    const licences = readFileSync(join(directory, 'opt/skep/LICENSE'), 'utf8')
    t.ok(licences.startsWith(own), "the archive contains the executable's licences")
    t.ok(
      /^libc6 \d.*apt-get source glibc=\d/ms.test(licences.slice(own.length)),
      'the archive contains the versions, sources and licences of the libraries',
    )
  },
)
