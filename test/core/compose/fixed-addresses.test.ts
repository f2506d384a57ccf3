// Tests the translation of ipv4_address and ipv6_address.

import t from 'tap'
import { trialService } from '../../../core/compose/check.ts'
import { readComposeFile } from '../../../core/compose/read.ts'
import { stackNetworks } from '../../../core/compose/stack.ts'

const networks = { lan: { ipam: { config: [{ subnet: '172.22.1.0/24' }] } } }
const on = (ipv4_address: string, more = {}) => ({
  image: 'dns',
  networks: { lan: { ipv4_address } },
  ...more,
})

function read(services: object, rules = 'compose') {
  const file = { ...readComposeFile({ services, networks }, {}).file, rules }
  return { stack: 'mail', file, data: () => '' }
}

t.test('the address becomes a label, and its network keeps it free', async (t) => {
  const stack = read({ dns: on('172.22.1.2') })
  t.equal(trialService('dns', stack).Labels['skep.address'], '172.22.1.2')
  t.same(stackNetworks('mail', stack.file).own[0]?.body.IPAM.Config, [
    { Subnet: '172.22.1.0/24', AuxiliaryAddresses: { 'skep.address.dns': '172.22.1.2' } },
  ])
})

t.test("Swarm's rules ignore the address", async (t) => {
  const stack = read({ dns: on('172.22.1.2') }, 'swarm')
  t.equal(trialService('dns', stack).Labels['skep.address'], undefined)
  t.same(stackNetworks('mail', stack.file).own[0]?.body.IPAM.Config, [{ Subnet: '172.22.1.0/24' }])
})

t.test('an address that cannot work is rejected with its place and a remedy', async (t) => {
  for (const [dns, reason] of [
    [on('10.0.0.5'), /lan\.ipv4_address.*add a subnet/],
    [on('fd00::5'), /must be an IPv4 address/],
    [on('172.22.1.3', { deploy: { replicas: 2 } }), /run one replica/],
    [on('172.22.1.2'), /already belongs to service cache/],
  ] as const)
    t.throws(() => trialService('dns', read({ cache: on('172.22.1.2'), dns })), reason)
})
