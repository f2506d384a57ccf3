// Tests the request that the flags of `container run` produce, and the flag combinations that are
// rejected.

import t from 'tap'
import { runFlags } from '../../../../agent/cli/containers/container-flags.ts'
import { buildContainer } from '../../../../agent/cli/containers/container-spec.ts'
import { flagValues, parseFlags } from '../../../../agent/cli/flags/flags.ts'

function build(...line: readonly string[]): Readonly<Record<string, unknown>> {
  const { values, rest } = parseFlags(line, { flags: runFlags, isInterspersed: false })
  const [image = '', ...command] = rest
  const flags = flagValues(runFlags, values)
  const own = { env: flags.all('env'), labels: flags.all('label'), securityOptions: [] }
  return buildContainer({ flags, image, command, directory: '/home/me', ...own })
}

t.test('stdout and stderr are attached unless flags select other streams', async (t) => {
  const rows: readonly (readonly [line: string, want: string])[] = [
    ['box', 'out err'],
    ['-i box', 'in out err once'],
    ['-d -i box', ''],
    ['-a stderr -i box', 'in err once'],
    ['-a STDIN -i box', 'in once'],
  ]
  for (const [line, want] of rows) {
    const made = build(...line.split(' '))
    const names = { AttachStdin: 'in', AttachStdout: 'out', AttachStderr: 'err', StdinOnce: 'once' }
    const on = Object.entries(names).flatMap(([field, name]) =>
      made[field] === true ? [name] : [],
    )
    t.equal(on.join(' '), want, line)
  }
  t.throws(() => build('-a', 'all', 'box'), {
    message: /valid streams are STDIN, STDOUT and STDERR/,
  })
})

t.test('port, volume and network flags produce the same request as in Docker', async (t) => {
  const made = build(
    ...['-p', '8080:80', '-p', '127.0.0.1::53/udp', '-p', '9000-9010:90', '-p', '70-71:70-71'],
    ...['-p', 'published=81,target=80', '--expose', '100-101', '-v', '/data', '-v', './x:/x:ro'],
    ...['-v', 'vol:/v', '--network', 'front', '--network', 'back', '--ip', '10.1.0.9', 'box'],
  )
  t.match(made, {
    HostConfig: {
      NetworkMode: 'front',
      Binds: ['/home/me/x:/x:ro', 'vol:/v'],
      PortBindings: {
        '80/tcp': [{ HostPort: '8080' }, { HostPort: '81' }],
        '53/udp': [{ HostIp: '127.0.0.1', HostPort: '' }],
        '90/tcp': [{ HostPort: '9000-9010' }],
        '70/tcp': [{ HostPort: '70' }],
        '71/tcp': [{ HostPort: '71' }],
      },
    },
    NetworkingConfig: {
      EndpointsConfig: { front: { IPAMConfig: { IPv4Address: '10.1.0.9' } }, back: {} },
    },
    Volumes: { '/data': {} },
  })
  t.same(Object.keys(made['ExposedPorts'] as object).slice(-2), ['100/tcp', '101/tcp'])
  t.notOk('NetworkingConfig' in build('--network', 'host', 'box'))
})

t.test('zero, false and empty values are sent when they are meaningful', async (t) => {
  const line = [
    '--stop-timeout',
    '0',
    '--memory-swappiness',
    '0',
    '--init=false',
    '--entrypoint',
    '',
  ]
  t.match(build(...line, '--memory-swap', '-1', 'box'), {
    StopTimeout: 0,
    Entrypoint: [''],
    HostConfig: { MemorySwappiness: 0, Init: false, MemorySwap: -1 },
  })
  t.same(build('box'), {
    Image: 'box',
    AttachStdout: true,
    AttachStderr: true,
    Labels: {},
    ExposedPorts: {},
    Volumes: {},
    HostConfig: { NetworkMode: 'default' },
  })
})

t.test('a restart policy consists of a name and an optional retry count', async (t) => {
  const policy = { Name: 'on-failure', MaximumRetryCount: 3 }
  t.match(build('--restart', 'on-failure:3', 'box'), { HostConfig: { RestartPolicy: policy } })
  t.throws(() => build('--restart', ':3', 'box'), { message: /no policy provided before colon/ })
  t.throws(() => build('--restart', 'always', '--rm', 'box'), {
    message: /both --restart and --rm/,
  })
})
