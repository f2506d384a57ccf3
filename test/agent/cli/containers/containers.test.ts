// Tests the `container` commands: list formatting, copy destinations and the requests sent to the
// daemon.

import t from 'tap'
import { formatPorts } from '../../../../agent/cli/containers/container-list.ts'
import { targetOf } from '../../../../agent/cli/containers/copy.ts'
import { startApiServer } from '../support/api-server.ts'
import { type MemoryOptions, run } from '../support/memory-io.ts'

t.test('consecutive ports form a range, and remapped ports are listed last', async (t) => {
  const port = (inside: number, outside?: number, ip = '0.0.0.0', type = 'tcp') => ({
    PrivatePort: inside,
    Type: type,
    ...(outside === undefined ? {} : { PublicPort: outside, IP: ip }),
  })
  const rows: readonly (readonly [ports: readonly ReturnType<typeof port>[], want: string])[] = [
    [[], ''],
    [[port(80), port(81), port(90)], '80-81/tcp, 90/tcp'],
    [[port(81, 81), port(80, 80)], '0.0.0.0:80-81->80-81/tcp'],
    [
      [port(80, 8080), port(80, 8080, '::'), port(443)],
      '443/tcp, 0.0.0.0:8080->80/tcp, [::]:8080->80/tcp',
    ],
    [[port(53, undefined, '', 'udp'), port(54)], '53/udp, 54/tcp'],
  ]
  for (const [ports, want] of rows) t.equal(formatPorts(ports), want)
})

t.test(
  'a copy goes into an existing directory, and otherwise takes the destination name',
  async (t) => {
    const file = { isDirectory: false, isContents: false, name: 'a' }
    const directory = { isDirectory: true, isContents: false, name: 'a' }
    const rows = [
      [file, '/to', directory, '/to a'],
      [directory, '/to', directory, '/to a'],
      [{ ...directory, isContents: true }, '/to', directory, '/to .'],
      [file, '/to', file, '/ to'],
      [directory, '/to', file, /cannot copy directory/],
      [file, '/to', undefined, '/ to'],
      [directory, '/to/', undefined, '/ to'],
      [file, '/to/', undefined, /no such directory/],
      [file, '/', directory, '/ a'],
    ] as const
    for (const [source, given, there, want] of rows) {
      const path = given.replace(/(.)\/$/, '$1')
      const find = (): string => Object.values(targetOf(source, { path, given, there })).join(' ')
      if (typeof want === 'string') t.equal(find(), want)
      else t.throws(find, { message: want })
    }
  },
)

const digest = `sha256:${'a'.repeat(64)}`
const server = await startApiServer(
  {
    'POST /containers/create': () => ({ status: 500, body: { message: 'no' } }),
    'GET /containers/json': () => ({
      body: [`n:1@${digest}`, `n@${digest}`, digest].map((Image) => ({ Id: 'c', Image })),
    }),
    'GET /containers/c/json': () => ({ body: { Id: 'c' } }),
    'GET /containers/c/stats': () => ({
      status: server.requests.length < 50 ? 200 : 404,
      body: {},
    }),
    'POST /containers/c/wait': () => ({ body: { StatusCode: 0 } }),
    'POST /containers/c/start': () => ({
      status: 400,
      body: { message: 'executable file not found' },
    }),
  },
  '1.50',
  (socket) => socket.resume().end(),
)
t.teardown(server.close)
const container = (line: string, options?: MemoryOptions) =>
  run(['-H', server.host, 'container', ...line.split(' ')], options)

t.test(
  'run sends all flag values and does not leak environment variables into labels',
  async (t) => {
    const networks =
      '--network name=n,ip=10.0.0.9,driver-opt=a=b --network name=m,ip6=fd00::9,gw-priority=2'
    await container(`run --log-opt max-size=1m --label-file l -v ./a,b:/x ${networks} box`, {
      files: { l: 'TOKEN\na=b\n' },
      env: { TOKEN: 'secret' },
    })
    const body = server.requests.at(-1)?.body
    t.has(body, {
      Labels: { a: 'b' },
      HostConfig: { LogConfig: { Config: { 'max-size': '1m' } }, Binds: ['/home/me/a,b:/x'] },
      NetworkingConfig: {
        EndpointsConfig: {
          n: { IPAMConfig: { IPv4Address: '10.0.0.9' }, DriverOpts: { a: 'b' } },
          m: { IPAMConfig: { IPv6Address: 'fd00::9' }, GwPriority: 2 },
        },
      },
    })
    t.notMatch(JSON.stringify(body), 'secret')
  },
)

t.test('ls requests sizes when the template uses them, and omits image digests', async (t) => {
  t.equal(
    (await container('ls --format {{.Size}},{{.Image}}')).out,
    '0B,n:1\n0B,n\n0B,aaaaaaaaaaaa\n',
  )
  t.equal(server.requests.at(-1)?.query.get('size'), '1')
})

t.test('a failed start exits with status 1, even with --attach', async (t) => {
  t.has(await container('start -a c'), {
    exitCode: 1,
    err: 'Error response from daemon: executable file not found\n',
  })
})

t.test('stats sleeps between rounds when the daemon responds immediately', async (t) => {
  t.equal((await container('stats --format {{.ID}} c', { interruptAtSleep: 2 })).out, 'c\nc\n')
})

t.test('older flag names are accepted as aliases', async (t) => {
  await container('run --net n --net-alias=a --network-alias b --dns-opt ndots:1 box')
  t.has(server.requests.at(-1)?.body, {
    HostConfig: { NetworkMode: 'n', DnsOptions: ['ndots:1'] },
    NetworkingConfig: { EndpointsConfig: { n: { Aliases: ['a', 'b'] } } },
  })
  for (const verb of ['stop', 'restart']) {
    await container(`${verb} --time 3 c`)
    const sent = server.requests.at(-1)
    t.equal(`${sent?.path}?${sent?.query}`, `/containers/c/${verb}?t=3`)
  }
})
