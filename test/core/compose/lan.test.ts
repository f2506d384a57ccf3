// Tests the translation of network drivers, their options, and MAC addresses.

import t from 'tap'
import { findStackProblems, trialService } from '../../../core/compose/check.ts'
import { ignoredOptions } from '../../../core/compose/ignored.ts'
import { readComposeFile } from '../../../core/compose/read.ts'
import { stackNetworks } from '../../../core/compose/stack.ts'
import { macOption } from '../../../core/object/lan.ts'
import { mtuOption } from '../../../core/object/network.ts'

const lan = {
  driver: 'macvlan',
  driver_opts: { parent: 'eth0' },
  ipam: { config: [{ subnet: '192.168.1.0/24' }] },
}

function read(service: object, more: object = {}) {
  const document = { services: { dns: { image: 'dns', ...service } }, networks: { lan }, ...more }
  return {
    stack: 'site',
    file: { ...readComposeFile(document, {}).file, rules: 'compose' },
    data: () => '',
  }
}

t.test("a service's MAC address belongs to its first network", async (t) => {
  const macsOf = (networks: object) =>
    trialService(
      'dns',
      read({ networks, mac_address: '02-00-00-00-00-01' }),
    ).TaskTemplate.Networks.map(({ DriverOpts }) => DriverOpts?.[macOption])
  t.same(macsOf({ lan: {}, default: {} }), ['02:00:00:00:00:01', undefined])
  t.same(macsOf({ lan: { priority: 9 }, default: {} }), [undefined, '02:00:00:00:00:01'])
})

t.test('every box of a fleet can have the same address on its own LAN', async (t) => {
  const stack = read(
    { networks: { lan: { ipv4_address: '192.168.1.53' } }, ports: ['53:53'] },
    { 'x-skep-each-node': true },
  )
  t.same([...findStackProblems(stack)], [])
  t.equal(trialService('dns', stack).Labels['skep.address'], '192.168.1.53')
  t.same(
    stackNetworks('site', stack.file).own[0]?.body.IPAM.Config,
    [{ Subnet: '192.168.1.0/24' }],
    'another address would not replace the network',
  )
  t.same(trialService('dns', stack).EndpointSpec, {}, "the node's port stays free")
})

t.test("a network without a driver accepts a bridge's options", async (t) => {
  const driver_opts = { 'com.docker.network.bridge.name': 'br-core', [mtuOption]: '1300' }
  const stack = read({}, { networks: { default: { driver_opts } } })
  t.same([...findStackProblems(stack)], [])
  t.same(stackNetworks('site', stack.file).own[0]?.body.Options, { [mtuOption]: '1300' })
  t.match(ignoredOptions(stack.file), ': networks.driver_opts com.docker.network.bridge.name\n')
})
