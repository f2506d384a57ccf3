// Tests where the bind mounts of a stack with Compose's rules are kept, created or sent.

import t from 'tap'
import type { ComposeFile } from '../../../core/compose/compose-file.ts'
import { readComposeFile } from '../../../core/compose/read.ts'
import { resolveFile } from '../../../core/compose/resolve.ts'
import { type HostNode, possibleSources } from '../../../core/compose/service/bind-home.ts'
import { type BindPlan, planBinds } from '../../../core/compose/service/bind-plan.ts'
import {
  bindUses,
  type LocalKind,
  projectPathsOf,
} from '../../../core/compose/service/bind-uses.ts'
import { mounts } from '../../../core/compose/service-mounts.ts'
import { formatInitialTarget } from '../../../core/object/initial-files.ts'
import type { PathKind } from '../../../core/object/node.ts'
import { hostPathsLabel } from '../../../core/object/volume/volume.ts'
import { parseHostPaths } from '../../../core/spec/project-home.ts'
import { fc } from '../../support/fast-check.ts'

interface Given {
  readonly directory?: string
  readonly isLocal?: boolean
  /** The deploying machine's paths, relative to the project. */
  readonly local?: Readonly<Record<string, LocalKind>>
  readonly n1?: Partial<HostNode> & { readonly has?: Readonly<Record<string, PathKind>> }
  readonly n2?: Given['n1']
  readonly before?: BindPlan
  readonly isOnEachNode?: boolean
  readonly isLarge?: boolean
  readonly isCopying?: boolean
  readonly volumes?: unknown
  readonly labels?: unknown
  readonly ownSocket?: string
  readonly replicas?: number
  readonly idleWrites?: readonly string[]
}

const data = '/var/lib/skep-projects/shop/data'

/** Plans a deployment through the manager n1 of services with these `volumes`. */
function plan(lists: Readonly<Record<string, readonly unknown[]>>, given: Given = {}): BindPlan {
  const { directory = '/p/shop', isLocal = true, local = {}, before } = given
  const keys = new Set(Object.keys(lists))
  const services = Object.fromEntries(
    [...keys].map((key) => [
      key,
      {
        volumes: lists[key],
        labels: given.labels ?? {},
        ...(given.replicas && { deploy: { replicas: given.replicas } }),
      },
    ]),
  )
  const { file: read } = readComposeFile(
    { 'x-skep-each-node': given.isOnEachNode ?? false, services, volumes: given.volumes ?? {} },
    {},
  )
  const file = resolveFile(read, { directory, env: { HOME: '/home/ann' }, envFiles: new Map() })
  const around = { directory, home: '/home/ann', others: [] }
  const kindAt = (path: string): LocalKind => local[path.slice(directory.length + 1)] ?? 'missing'
  const uses = bindUses(file, projectPathsOf([{ file: read, directory }], around)).map((use) => ({
    ...use,
    local: kindAt(use.path),
  }))
  const deployed = new Map(
    Object.entries(before?.file.services ?? {}).map(
      ([key, { deploy, volumes = [], configs = [] }]) => {
        const sources = volumes.map(({ source = '', bind }) => [source, !!bind?.create_host_path])
        const record = parseHostPaths(deploy?.labels?.[hostPathsLabel])
        return [
          key,
          {
            record,
            sources: new Map(sources as [string, boolean][]),
            fileTargets: configs.map(({ target }) => target),
          },
        ]
      },
    ),
  )
  const records = [...deployed.values()].flatMap(({ record }) => Object.entries(record.paths))
  const known = { stack: 'shop', remembered: new Map(records) }
  const missing = uses.flatMap((use) => possibleSources(use, known))
  const nodes = (['n1', 'n2'] as const).map((id): HostNode => {
    const kinds = new Map<string, PathKind>(missing.map((path) => [path, 'missing']))
    for (const { path, local: kind } of id === 'n1' && isLocal ? uses : []) {
      if (kind !== 'missing') kinds.set(path, kind.endsWith('file') ? 'file' : 'directory')
    }
    for (const [path, kind] of Object.entries(given[id]?.has ?? {})) kinds.set(path, kind)
    const sets = { recorded: new Set<string>(), running: new Set<string>(), allowed: keys }
    const facts = {
      id,
      name: id,
      isSelf: id === 'n1',
      hasDocker: false,
      takesFiles: true,
      state: '',
    }
    return { ...facts, ...sets, suitable: keys, kinds, ...given[id] }
  })
  const readTree = (path: string) => {
    const file = { sizeBytes: 1, mode: 0o755, uid: 0, gid: 0 }
    const files = [{ ...file, path: kindAt(path).endsWith('file') ? '' : '/a' }]
    return given.isLarge === true
      ? 'it is too large'
      : {
          files,
          emptyDirectories: [],
          directories: kindAt(path) === 'empty' ? [{ ...file, path: '' }] : [],
        }
  }
  const agentSockets = [given.ownSocket ?? '/run/skep/agent.sock', '/run/skep/agent.sock']
  const fixed = {
    isCopying: given.isCopying ?? false,
    canPin: true,
    idleWrites: given.idleWrites,
    agentSockets,
    digest: () => '0',
  }
  return planBinds(file, { ...known, ...fixed, uses, nodes, deployed, isLocal, readTree })
}

/** Returns a text such as "n1 /p/shop/data+ config:/a", in which + marks a source to create. */
function shown({ file }: BindPlan, key = 'app'): string {
  const { deploy, volumes = [], configs = [] } = file.services[key] ?? {}
  return [
    deploy?.placement?.constraints?.[0]?.replace('node.id==', '') ?? 'any',
    ...volumes.map(
      ({ type, source, bind }) => `${source ?? type}${bind?.create_host_path ? '+' : ''}`,
    ),
    ...configs.map(({ target }) => `config:${target}`),
  ].join(' ')
}

const remote = { isLocal: false }
const long = { type: 'bind', source: './d', target: '/d' }
const cases: readonly (readonly [unknown, Given, string])[] = [
  ['./d:/d', {}, 'n1 /p/shop/d+'],
  ['./d:/d:ro,nocopy', {}, 'n1 /p/shop/d+'],
  [long, {}, 'n1 /p/shop/d+'],
  [{ ...long, bind: { create_host_path: false } }, {}, 'n1 /p/shop/d'],
  ['./d:/d', { local: { d: 'directory' } }, 'n1 /p/shop/d'],
  ['./d:/d', { n2: { has: { '/p/shop/d': 'directory' } } }, 'n2 /p/shop/d'],
  ['/srv/d:/d', { n2: { has: { '/srv/d': 'directory' }, state: 'drained' } }, 'n2 /srv/d'],
  ['/srv/d:/d', { n1: { state: 'drained' } }, 'n2 /srv/d+'],
  ['./d:/d', { local: { d: 'directory' }, n1: { state: 'drained' } }, 'n1 /p/shop/d'],
  ['./f:/f:ro', { local: { f: 'file' }, n1: { state: 'drained' } }, 'any config:/f'],
  ['./d:/d', remote, `n1 ${data}/d+`],
  ['../d:/d', remote, `n1 ${data}/_parent/d+`],
  ['~/d:/d', remote, `n1 ${data}/_home/d+`],
  ['./d:/d:ro', { ...remote, local: { d: 'directory' } }, 'any tmpfs config:/d/a'],
  ['/etc/localtime:/etc/localtime:ro', {}, 'any /etc/localtime'],
  ['/dev/ttyUSB0:/dev/ttyUSB0', {}, 'any /dev/ttyUSB0'],
  ['/run/udev:/run/udev:ro', {}, 'any /run/udev+'],
  ['/srv/php.sock:/php.sock', {}, 'any /srv/php.sock'],
  ['/var/run/docker.sock:/s', {}, 'any /run/skep/agent.sock'],
  ['/var/run/docker.sock:/s', { n2: { hasDocker: true } }, 'any /var/run/docker.sock'],
]

t.test('each kind of source is kept, created or sent', async (t) => {
  for (const [volume, given, wanted] of cases) {
    t.equal(shown(plan({ app: [volume] }, given)), wanted, JSON.stringify([volume, given]))
  }
})

t.test("the client's own socket replaces Docker's unless it is missing or elsewhere", async (t) => {
  const ownSocket = '/tmp/own.sock'
  const mounted = (kind: PathKind, more: Given['n1'] = {}): string => {
    const n1 = { has: { [ownSocket]: kind }, ...more }
    return shown(plan({ app: ['/var/run/docker.sock:/s'] }, { ownSocket, n1 }))
  }
  t.equal(mounted('unchecked'), 'any /tmp/own.sock')
  t.equal(mounted('missing'), 'any /run/skep/agent.sock')
  t.equal(mounted('unchecked', { allowed: new Set() }), 'any /run/skep/agent.sock')
})

t.test('services meet if they share nested directories or a chain of volumes', async (t) => {
  const n2 = { has: { '/srv/m': 'directory' } } as const
  const nested = plan(
    { app: ['/srv/m/tv:/tv', 'v:/v'], all: ['/srv/m:/m'], other: ['v:/v'] },
    { n2 },
  )
  t.strictSame([shown(nested), shown(nested, 'other')], ['n2 /srv/m/tv+ v', 'n2 v'])
  const chain = plan({ app: ['v:/v'], b: ['w:/w'], c: ['v:/v', 'w:/w'], alone: ['x:/x'] })
  t.strictSame([shown(chain), shown(chain, 'b'), shown(chain, 'alone')], ['n1 v', 'n1 w', 'any x'])
})

t.test('a deployment from another machine keeps the data and sends edited files', async (t) => {
  const lists = { app: ['./d:/d', './f:/f:ro'] }
  const before = plan(lists, { local: { f: 'file' } })
  const n1 = { has: { '/p/shop/d': 'directory', '/p/shop/f': 'file' } } as const
  const laptop = { ...remote, directory: '/laptop', before, n1 }
  const after = plan(lists, { ...laptop, local: { f: 'file', d: 'directory' } })
  t.equal(shown(after), 'n1 /p/shop/d+ config:/f')
  t.match(
    after.warnings[0]?.message,
    /uses \/p\/shop\/d on n1, so this machine's \.\/d is not sent/,
  )
  t.equal(shown(plan(lists, laptop)), 'n1 /p/shop/d+ /p/shop/f')
  t.match(plan(lists, { ...laptop, before: after }).problems[0]?.message, /earlier deployment sent/)
})

t.test('the last mount of a target wins', async (t) => {
  t.equal(shown(plan({ app: ['./a:/d/', './b:/d'] })), 'n1 /p/shop/b+')
})

t.test('a directory that tasks have used is not created again', async (t) => {
  const lost = plan({ app: ['./d:/d'] }, { n1: { recorded: new Set(['/p/shop/d']) } })
  t.equal(shown(lost), 'n1 /p/shop/d')
  t.match(
    lost.warnings[0]?.message,
    /WITHOUT THE EXISTING DATA, run "agent node exec NODE mkdir -p \/p\/shop\/d" for n1/,
  )
})

t.test('files of the project are mounted, sent or rejected, but never replaced', async (t) => {
  const given = fc.record({
    isLocal: fc.boolean(),
    isLarge: fc.boolean(),
    local: fc.record({ d: fc.constantFrom('file', 'empty file', 'directory') }),
    n1: fc.constantFrom({}, { state: 'drained' }, { allowed: new Set<string>() }),
  })
  fc.assert(
    fc.property(given, fc.constantFrom('./d:/d', './d:/d:ro'), (each, volume) => {
      const made = plan({ app: [volume] }, each)
      const isInPlace = each.isLocal && shown(made) === 'n1 /p/shop/d'
      return isInPlace || shown(made).includes('config:/d') || made.problems.length === 1
    }),
  )
  t.pass()
})

t.test('a relative device of a volume is a path of the project', async (t) => {
  const volumes = { v: { driver_opts: { type: 'none', o: 'bind', device: './d' } } }
  const given = { volumes, local: { d: 'directory' } } as const
  const made = plan({ app: ['v:/v'] }, given)
  t.equal(made.file.volumes?.['v']?.driver_opts?.['device'], '/p/shop/d')
  t.equal(shown(made), 'n1 v')
  t.equal(plan({ app: ['v:/v'] }, { ...given, ...remote }).problems.length, 1)
})

t.test("an anonymous volume gets a lasting name only under Compose's rules", async (t) => {
  const service = { volumes: [{ type: 'volume', target: '/var/my-db/' }] }
  const sources = (['compose', 'swarm'] as const).map((rules) => {
    const file: ComposeFile = { version: '3', rules, services: { db: service } }
    return mounts(service, ['services', 'db'], { stack: 'shop', file, secrets: new Map() })[0]?.[
      'Source'
    ]
  })
  t.strictSame(sources, ['shop_db.var.my-2ddb.{{.Task.Slot}}', undefined])
})

t.test('a deployment follows data that has moved, although its old files remain', async (t) => {
  const [app, local] = [['./d:/d'], { d: 'directory' } as const]
  const n2 = { has: { '/p/shop/d': 'directory' }, recorded: new Set(['/p/shop/d']) } as const
  const moved = plan({ app }, { local, n2, before: plan({ app }, { local }) })
  t.equal(shown(moved), 'n2 /p/shop/d')
  t.match(moved.warnings, [{ message: 'The current data of ./d is on n2.' }])
})

t.test('a service with copies gets its read-only files on any node', async (t) => {
  const local = { c: 'directory', f: 'file', w: 'file' } as const
  const labels = { 'skep.volume.copies': '2' }
  const planned = plan({ app: ['./d:/d', './c:/c:ro', './f:/f:ro', './w:/w'] }, { local, labels })
  t.equal(shown(planned), 'n1 /p/shop/d+ tmpfs /p/shop/w config:/c/a config:/f')
  t.match(planned.warnings, [{ message: './w is neither copied nor sent' }])
})

t.test('backups cover no read-only files, and a lost directory is not created', async (t) => {
  const [app, labels] = [['./d:/d', './c:/c:ro'], { 'skep.backup.schedule': '@daily' }]
  const n1 = { recorded: new Set(['/p/shop/d']) }
  const next = plan({ app }, { labels, n1, local: { c: 'directory' }, before: plan({ app }) })
  t.equal(shown(next), 'n1 /p/shop/d /p/shop/c')
  t.equal(next.file.services['app']?.deploy?.labels?.['skep.volume.pin'], '/d')
  t.match(next.warnings, [{ message: /it is gone.*its copy or backup/ }])
})

t.test('a deployment from another checkout says that it leaves the data', async (t) => {
  const [app, n1] = [['./d:/d'], { recorded: new Set(['/p/shop/d']) }]
  const given = { n1, directory: '/q/shop', before: plan({ app }) }
  const { warnings } = plan({ app }, { ...given, local: { d: 'directory' } })
  t.match(warnings, [{ message: 'tasks have kept their data in /p/shop/d on n1' }])
})

const copying = { ...remote, isCopying: true }
const [directory, file] = [{ d: 'directory' }, { d: 'file' }] as const
const written = '/var/lib/skep-projects/shop/written/d'
const onN1 = (path: string, kind: PathKind) => ({ n1: { has: { [path]: kind } } })

/** Returns a text such as "n1 /data/d+ copy:./d". */
function shownCopies(made: BindPlan): string {
  const copies = made.copies.map(({ use }) => `copy:${use.name}`)
  const compared = made.compared.map(({ use }) => `compare:${use.name}`)
  return [shown(made), ...copies, ...compared, ...made.problems.map(() => 'refused')].join(' ')
}

t.test('a new stack copies only the writable paths that its home lacks', async (t) => {
  const rows: readonly (readonly [readonly string[], Given, string])[] = [
    [['./d:/d'], { local: directory }, `n1 ${data}/d+ copy:./d`],
    [['./d:/d'], { local: directory, isLarge: true }, `n1 ${data}/d+ copy:./d`],
    [['./d:/d'], { local: file }, `n1 ${data}/d copy:./d`],
    [['./d:/d'], { local: { d: 'empty' } }, `n1 ${data}/d+ copy:./d`],
    [['./d:/d'], {}, `n1 ${data}/d+`],
    [['./d:/d:ro'], { local: file }, 'any config:/d'],
    [['./d:/a:ro', './d:/b'], { local: file }, `n1 ${data}/d ${data}/d copy:./d`],
    [
      ['./d/e:/e', './d:/d'],
      { local: { ...directory, 'd/e': 'file' } },
      `n1 ${data}/d/e ${data}/d+ copy:./d`,
    ],
    [['./d:/d'], { local: file, isLocal: true }, 'n1 /p/shop/d'],
    [['./d:/d'], { local: file, isCopying: false }, 'any config:/d'],
    [['./d:/d'], { local: file, n1: { takesFiles: false } }, 'any config:/d'],
    [['./d:/d'], { local: file, labels: { 'skep.volume.copies': '2' } }, 'any config:/d'],
    [['./d:/d'], { local: file, ...onN1(`${data}/d`, 'directory') }, 'any config:/d'],
    [
      ['./d:/d'],
      { local: file, n2: { has: { [`${data}/d`]: 'file' } } },
      `n2 ${data}/d compare:./d`,
    ],
    [
      ['./d:/d'],
      { local: directory, ...onN1('/p/shop/d', 'directory') },
      'n1 /p/shop/d compare:./d',
    ],
    [['./d:/d'], { local: directory, ...onN1(written, 'directory') }, `n1 ${written} config:/d/a`],
    [
      ['./d:/d'],
      { local: directory, n1: { recorded: new Set([`${data}/d`]) } },
      `n1 ${data}/d compare:./d`,
    ],
  ]
  for (const [app, given, wanted] of rows) {
    t.equal(
      shownCopies(plan({ app }, { ...copying, ...given })),
      wanted,
      JSON.stringify([app, given]),
    )
  }
})

t.test('a later deployment keeps a copied file until its mount becomes read-only', async (t) => {
  const [app, readOnly] = [['./d:/d'], ['./d:/d:ro']]
  const first = { ...copying, local: file }
  const later = { ...first, before: plan({ app }, first), ...onN1(`${data}/d`, 'file') }
  t.equal(shownCopies(plan({ app }, later)), `n1 ${data}/d compare:./d`)
  t.equal(shownCopies(plan({ app }, { ...later, isLocal: true })), `n1 ${data}/d`)
  const away = plan(
    { app },
    { ...later, n1: { kinds: new Map(), takesFiles: false, state: 'down' } },
  )
  t.equal(shownCopies(away), `n1 ${data}/d`)
  t.match(away.warnings[1]?.message, 'is not sent')
  const sentAgain = plan({ app: readOnly }, later)
  t.equal(shownCopies(sentAgain), 'any config:/d')
  t.equal(shownCopies(plan({ app }, { ...first, before: sentAgain })), `n1 ${data}/d copy:./d`)
})

t.test('with x-skep-each-node, each node copies a writable path from initial files', async (t) => {
  const fleet = {
    isOnEachNode: true,
    isCopying: true,
    local: { d: 'directory', 'd/sub': 'directory', f: 'file' },
  }
  const key = { n1: { takesFiles: false }, n2: { takesFiles: false } }
  const initial = (name: string, path = '') =>
    `config:${formatInitialTarget({ root: `${data}/${name}`, type: 'file', path })}`
  const lists = { app: ['./d:/d'], reader: ['./d/sub:/a:ro'], single: ['./f:/f'] }
  const before = plan(lists, fleet)
  t.equal(shown(before), `any ${data}/d+ ${initial('d', '/a')}`)
  t.equal(shown(before, 'reader'), `any ${data}/d/sub+ ${initial('d', '/a')}`)
  t.equal(shown(before, 'single'), `any ${data}/f+ ${initial('f')}`)
  t.same(before.copies, [])
  t.same(plan(lists, { ...fleet, before }).file, before.file, 'a second deployment is the same')
  t.same(plan(lists, { ...fleet, ...key, before }).file, before.file, 'a key keeps the files')
  t.equal(
    shown(plan(lists, { ...fleet, ...key }), 'single'),
    'any config:/f',
    'a key binds no file',
  )
  t.match(plan(lists, { ...fleet, before, local: {} }).problems, [{ message: /is missing/ }])
  t.match(plan(lists, { ...fleet, isLarge: true }).problems, [{ message: /into an image/ }])
  const empty = plan({ app: ['./d:/d'] }, { ...fleet, local: {} })
  t.equal(
    shown(plan({ app: ['./d:/d'] }, { ...fleet, before: empty })),
    `any ${data}/d+`,
    'a directory that began empty stays empty',
  )
})

t.test(
  'on each node, only a writable empty directory gets its owner from the project',
  async (t) => {
    const given = { isOnEachNode: true, isCopying: true, local: { d: 'empty' } }
    t.match(shown(plan({ app: ['./d:/d'] }, given)), /config:\S+\/directory$/)
    t.equal(shown(plan({ app: ['./d:/d:ro'] }, given)), `any ${data}/d+`)
  },
)

t.test('a changed constraint does not pretend that the data has moved', async (t) => {
  const lists = { app: ['./d:/d'] }
  const { summary, compared, warnings } = plan(lists, {
    before: plan(lists),
    isCopying: true,
    local: { d: 'directory' },
    n1: { allowed: new Set(), recorded: new Set(['/p/shop/d']) },
  })
  t.equal(summary, 'Still on n1: ./d.')
  t.strictSame(compared, [])
  t.match(warnings, [{ message: 'agent volume mv /p/shop/d n2' }])
})

t.test(
  "replicas get no copy of a directory that a disabled profile's service writes",
  async (t) => {
    const shownWith = (idleWrites: readonly string[]): string =>
      shown(
        plan(
          { app: ['./site:/site:ro'] },
          { local: { site: 'directory' }, replicas: 2, isCopying: true, idleWrites },
        ),
      )
    t.match(shownWith(['/p/shop/other']), /^any .*config:\/site\/a/)
    for (const path of ['/p/shop/site', '/p/shop/site/build', '/p/shop'])
      t.match(shownWith([path]), /^n1 \/p\/shop\/site/, path)
  },
)
