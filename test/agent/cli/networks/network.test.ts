// Tests how the network commands convert flags to subnets and endpoints.

import t from 'tap'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

t.test('network create assigns each address to the subnet that contains it', async (t) => {
  const server = await startApiServer({
    'POST /networks/create': () => ({ status: 201, body: { Id: 'n-id' } }),
  })
  t.teardown(server.close)
  const create = (line: string) =>
    run(['-H', server.host, 'network', 'create', ...line.split(' ').filter((word) => word !== '')])
  const line =
    '-d overlay --subnet 10.1.0.0/24,fd00::/64 --gateway fd00::1 --ip-range 10.1.0.0/25 --aux-address r=10.1.0.9 -o k=v n'
  t.equal((await create(line)).out, 'n-id\n')
  t.match(server.requests.at(-1)?.body, {
    Name: 'n',
    Driver: 'overlay',
    Options: { k: 'v' },
    IPAM: {
      Driver: 'default',
      Config: [
        { Subnet: '10.1.0.0/24', IPRange: '10.1.0.0/25', AuxiliaryAddresses: { r: '10.1.0.9' } },
        { Subnet: 'fd00::/64', Gateway: 'fd00::1' },
      ],
    },
  })
  const cases: readonly (readonly [string, string])[] = [
    ['--gateway 10.1.0.1 n', 'every ip-range or gateway must have a corresponding subnet'],
    ['--subnet 10.0.0.0/24 --gateway 10.1.0.1 n', 'no matching subnet for gateway 10.1.0.1'],
    [
      '--subnet 10.0.0.0/24 --subnet 10.0.0.0/16 n',
      'multiple overlapping subnet configuration is not supported',
    ],
  ]
  for (const [line, err] of cases) t.equal((await create(line)).err, `${err}\n`, line)
})

t.test('network connect and disconnect send the container and its endpoint settings', async (t) => {
  const server = await startApiServer({
    'POST /networks/': () => ({ status: 200 }),
  })
  t.teardown(server.close)
  const ask = (line: string) => run(['-H', server.host, 'network', ...line.split(' ')])
  const line =
    'connect --ip 10.0.1.9 --alias a,b --alias c --driver-opt k=v --link x:y --gw-priority 3 net box'
  t.same((await ask(line)).err, '')
  t.match(server.requests.at(-1), {
    path: '/networks/net/connect',
    body: {
      Container: 'box',
      EndpointConfig: {
        IPAMConfig: { IPv4Address: '10.0.1.9' },
        Links: ['x:y'],
        Aliases: ['a', 'b', 'c'],
        DriverOpts: { k: 'v' },
        GwPriority: 3,
      },
    },
  })
  await ask('disconnect -f net box')
  t.match(server.requests.at(-1), {
    path: '/networks/net/disconnect',
    body: { Container: 'box', Force: true },
  })
  t.match((await ask('connect --ip x net box')).err, /invalid argument "x" for "--ip" flag/)
  t.match(
    (await ask('connect --driver-opt k net box')).err,
    /invalid key\/value pair format in driver options/,
  )
})
