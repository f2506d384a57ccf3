// Tests that the Compose reader expands short forms and explains invalid values.

import { deepStrictEqual } from 'node:assert/strict'
import t from 'tap'
import { ignoredOptions } from '../../../core/compose/ignored.ts'
import { mergeResolved, readComposeFile } from '../../../core/compose/read.ts'
import { resolveFile } from '../../../core/compose/resolve.ts'
import { resolveEnvironments } from '../../../core/compose/service/environment.ts'
import { fc } from '../../support/fast-check.ts'

/** Reads a single service, and returns it with the messages of its problems. */
function readService(service: unknown) {
  const { file, problems } = readComposeFile({ services: { web: service } }, {})
  return { service: file.services['web'], problems: problems.map(({ message }) => message) }
}

const tcp = { mode: 'ingress', protocol: 'tcp' }
const forms = [
  { given: { command: 'sh -c "a b"' }, want: { command: ['sh', '-c', 'a b'] } },
  { given: { entrypoint: ['a b'] }, want: { entrypoint: ['a b'] } },
  {
    given: { environment: ['A=1', 'B', 'C=', 'D=x=y'] },
    want: { environment: { A: '1', B: null, C: '', D: 'x=y' } },
  },
  {
    given: { environment: { b: 1.1, a: null } },
    want: { environment: { a: null, b: '1.1' } },
  },
  { given: { labels: ['a=1', 'b'] }, want: { labels: { a: '1', b: '' } } },
  {
    given: { extra_hosts: ['a:1.2.3.4', 'b=[::1]'] },
    want: { extra_hosts: ['a:1.2.3.4', 'b:::1'] },
  },
  { given: { ports: [80] }, want: { ports: [{ ...tcp, target: 80 }] } },
  {
    given: { ports: ['8080-8081:90/udp', { target: '80', published: 80 }] },
    want: {
      ports: [
        { mode: 'ingress', target: 90, published: 8080, protocol: 'udp' },
        { mode: 'ingress', target: 90, published: 8081, protocol: 'udp' },
        { target: 80, published: 80 },
      ],
    },
  },
  {
    given: { volumes: ['/data', 'v:/v', './x:/x:ro,rslave', 'w:/w:nocopy'] },
    want: {
      volumes: [
        { type: 'volume', target: '/data' },
        { type: 'volume', source: 'v', target: '/v' },
        {
          type: 'bind',
          source: './x',
          target: '/x',
          read_only: true,
          bind: { propagation: 'rslave' },
        },
        { type: 'volume', source: 'w', target: '/w', volume: { nocopy: true } },
      ],
    },
  },
  { given: { networks: ['b', 'a'] }, want: { networks: { a: null, b: null } } },
  { given: { ulimits: { nofile: 5 } }, want: { ulimits: { nofile: 5 } } },
  { given: { secrets: ['a'] }, want: { secrets: [{ source: 'a' }] } },
  {
    given: { healthcheck: { test: 'a b' } },
    want: { healthcheck: { test: ['CMD-SHELL', 'a b'] } },
  },
  { given: { stop_grace_period: '90s' }, want: { stop_grace_period: '1m30s' } },
  {
    given: { deploy: { replicas: '3', resources: { limits: { memory: '50M' } } } },
    want: { deploy: { replicas: 3, resources: { limits: { memory: '52428800' } } } },
  },
  { given: { tty: 'yes', init: false, read_only: false }, want: { init: false, tty: true } },
  { given: { image: 'a', ports: null, 'x-any': [1] }, want: { image: 'a', 'x-any': [1] } },
]
for (const { given, want } of forms) {
  t.test(`${JSON.stringify(given)} is normalized`, async (t) => {
    t.same(readService(given), { service: want, problems: [] })
  })
}

const wrong = [
  [{ imag: 'a' }, 'services.web.imag is not allowed here: did you mean image?'],
  [{ image: 5 }, 'services.web.image must be a string: put 5 in quotes'],
  [{ ports: '80' }, 'services.web.ports must be a list'],
  [{ ports: ['x'] }, 'services.web.ports[0] is invalid: invalid containerPort: x'],
  [{ ports: [{ target: 1, publish: 2 }] }, /ports\[0\]\.publish is not allowed here/],
  [{ hostname: true }, 'services.web.hostname must be a string: put true in quotes'],
  [{ volume_driver: 'a' }, /volume_driver is not supported: define a volume in the top-level/],
  [{ deploy: { replicas: -1 } }, 'services.web.deploy.replicas must not be negative: -1'],
  [{ deploy: { replicas: 'two' } }, 'services.web.deploy.replicas must be an integer'],
  [
    { deploy: { update_config: { order: 'x' } } },
    'services.web.deploy.update_config.order must be one of "start-first", "stop-first"',
  ],
  [{ stop_grace_period: '5' }, /stop_grace_period has no unit: write 5s for seconds/],
  [{ volumes: ['a:b:c:d'] }, /volumes\[0\] is not a valid volume: too many colons/],
  [{ volumes: ['a::b'] }, /volumes\[0\] is not a valid volume: empty section/],
  [{ volumes: [{ source: 'a' }] }, 'services.web.volumes[0] is missing the required key type'],
  [
    { ulimits: { nofile: { soft: 1 } } },
    'services.web.ulimits.nofile is missing the required key hard',
  ],
  [[], 'services.web must be a mapping'],
] as const
for (const [given, message] of wrong) {
  t.test(`${JSON.stringify(given)} is rejected`, async (t) => {
    t.match(readService(given).problems, [message])
  })
}

t.test('all problems of a file are reported at once, each with its path', async (t) => {
  const document = {
    version: '1.0',
    services: { 'a b': {}, web: { image: '${', ports: [true] } },
    volumes: { v: { external: true, driver: 'x' } },
    networks: { n: { external: { name: 'a' }, name: 'b' } },
    secret: {},
  }
  const { problems } = readComposeFile(document, {})
  t.strictSame(
    problems.map(({ place }) => place.join('/')).toSorted(),
    ['networks/n', 'secret', 'services/a b', 'services/web/image', 'services/web/ports/0'].concat(
      'version',
      'volumes/v',
    ),
  )
})

const around = {
  directory: '/srv/shop',
  env: { HOME: '/home/me', B: 'outside' },
}

t.test(
  "paths are resolved against the file's directory, and empty variables come from the environment",
  async (t) => {
    const texts = new Map([['/srv/shop/a.env', 'A=file\nB=\nC=file']])
    const document = {
      services: {
        web: {
          env_file: 'a.env',
          environment: { C: 'own', D: null },
          volumes: ['../x:/x', '~/y:/y', '/z:/z'],
        },
      },
      secrets: { s: { file: './s' }, t: { external: true } },
    }
    const { file, problems } = readComposeFile(document, {})
    t.strictSame(problems, [])
    const context = { rules: 'swarm', env: around.env, outside: around.env, texts } as const
    const [part] = resolveEnvironments([{ ...around, file }], context).files
    const { services, secrets } = mergeResolved([resolveFile(part?.file ?? file, around)])
    t.strictSame(services['web']?.environment, { A: 'file', B: 'outside', C: 'own', D: null })
    t.strictSame(
      services['web']?.volumes?.map(({ source }) => source),
      ['/srv/x', '/home/me/y', '/z'],
    )
    t.strictSame(secrets, { s: { file: '/srv/shop/s' }, t: { name: 't', external: true } })
  },
)

t.test('a later file overrides an earlier file', async (t) => {
  const old = {
    command: 'a b',
    dns: '1.1.1.1',
    environment: { A: 1, B: 2 },
    init: true,
    ports: ['80:80', '53:53/udp', 99, 98],
    volumes: ['a:/a', 'b:/b'],
    healthcheck: { test: 'a', retries: 3 },
    ulimits: { nofile: 5 },
    logging: { driver: 'x', options: { a: '1' } },
    deploy: { labels: ['a=1'], replicas: 3 },
  }
  const later = {
    command: 'c',
    dns: '2.2.2.2',
    environment: { B: 3, C: 4 },
    init: false,
    user: 'me',
    ports: ['80:81', '53:54'],
    volumes: ['c:/a:ro'],
    healthcheck: { test: 'b' },
    ulimits: { nofile: { soft: 1, hard: 2 } },
    logging: { options: { b: '2' } },
    deploy: { labels: ['b=2'], replicas: 0 },
  }
  const files = [old, later].map((web) => readComposeFile({ services: { web } }, {}).file)
  const [first, second] = files
  if (first === undefined || second === undefined) throw new Error('two files were read')
  const { web } = mergeResolved([first, second]).services
  t.match(web, {
    command: ['c'],
    dns: ['1.1.1.1', '2.2.2.2'],
    environment: { A: '1', B: '3', C: '4' },
    init: false,
    healthcheck: { test: ['CMD-SHELL', 'b'], retries: 3 },
    ulimits: { nofile: { soft: 1, hard: 2 } },
    logging: { driver: 'x', options: { a: '1', b: '2' } },
    deploy: { labels: { a: '1', b: '2' }, replicas: 0 },
    user: 'me',
  })
  t.strictSame(
    web?.ports?.map(({ target, published, protocol }) => `${published}:${target}/${protocol}`),
    ['80:81/tcp', '53:53/udp', 'undefined:99/tcp', 'undefined:98/tcp', '53:54/tcp'],
  )
  t.strictSame(
    web?.volumes?.map(({ source }) => source),
    ['c', 'b'],
  )
})

t.test('options that have no meaning in a cluster are listed in a warning', async (t) => {
  const web = { build: '.', tmpfs: '/run', restart: 'always', expose: [80], privileged: true }
  const { file } = readComposeFile({ name: 'shop', services: { web } }, {})
  t.equal(
    ignoredOptions(file),
    "Ignoring unsupported options: build, name\n\nIgnoring deprecated options:\n\nexpose: Exposing ports is unnecessary - services on the same network can access each other's containers on any port.\n\n",
  )
  t.equal(ignoredOptions(readComposeFile({ services: { web: { image: 'a' } } }, {}).file), '')
  const api = { restart: 'no', tmpfs: ['/run', '/data:size=1m'], volumes: ['d:/data'] }
  const db = { restart: 'no', depends_on: { job: { condition: 'service_completed_successfully' } } }
  const services = { api, db: { ...db, deploy: { restart_policy: {} } }, job: { restart: 'no' } }
  t.equal(
    ignoredOptions(readComposeFile({ services }, {}).file),
    'Ignoring unsupported options: restart, restart no, tmpfs /data:size=1m\n\n',
  )
})

t.test('the reader never throws, and reading its output again changes nothing', async () => {
  const fields = ['image', 'ports', 'volumes', 'environment', 'deploy', 'networks', 'healthcheck']
  const short = fc.constantFrom('80:80', 'a=b', '5s', '$X', '', 'a:/b:ro', 'é', '1/x')
  const value = fc.oneof(short, fc.jsonValue({ maxDepth: 3 }))
  const services = fc.dictionary(
    fc.constantFrom('web', 'a b'),
    fc.oneof(value, fc.dictionary(fc.constantFrom(...fields), value)),
  )
  fc.assert(
    fc.property(services, (services) => {
      const { file, problems } = readComposeFile({ services }, {})
      if (problems.length > 0) return
      const again = readComposeFile(file, undefined)
      deepStrictEqual([again.file, again.problems, again.warnings], [file, [], []])
    }),
    { numRuns: 500 },
  )
})

t.test('an unset variable in dns adds no name server', async (t) => {
  const serversOf = (dns: unknown): readonly string[] =>
    readComposeFile({ services: { a: { image: 'a', dns } } }, {}).file.services['a']?.dns ?? []
  t.same(serversOf(['$FIRST', '9.9.9.9', '']), ['9.9.9.9'])
  t.same(serversOf('$FIRST'), [])
})
