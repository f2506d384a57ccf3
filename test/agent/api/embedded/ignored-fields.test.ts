// Tests the warnings about fields that the built-in runtime does not implement.

import t from 'tap'
import {
  containerWarnings,
  networkWarnings,
} from '../../../../agent/api/embedded/ignored-fields.ts'

t.test('each ignored field of a network causes one warning', async (t) => {
  for (const [body, name] of [
    [{ Ingress: true }, '--ingress'],
    [{ Scope: 'global' }, '--scope'],
    [{ IPAM: { Driver: 'dhcp' } }, '--ipam-driver'],
    [{ IPAM: { Options: { a: 'b' } } }, '--ipam-opt'],
    [{ IPAM: { Config: [{ AuxiliaryAddresses: { a: '10.0.0.2' } }] } }, '--aux-address'],
  ] as const) {
    t.match(networkWarnings(body), { length: 1, 0: name })
  }
  const IPAM = { Driver: 'default', Options: {}, Config: [{ AuxiliaryAddresses: {} }] }
  t.strictSame(networkWarnings({ Scope: 'local', Ingress: false, IPAM }), [])
})

t.test('each ignored field of a container causes one warning', async (t) => {
  const on = (settings: object) => ({ NetworkingConfig: { EndpointsConfig: { net: settings } } })
  const made = { endpoints: [] }
  for (const [body, name] of [
    [{ NetworkDisabled: true }, 'NetworkDisabled'],
    [{ HostConfig: { MaskedPaths: [] } }, 'MaskedPaths'],
    [{ HostConfig: { ReadonlyPaths: ['/a'] } }, 'ReadonlyPaths'],
    [{ HostConfig: { VolumeDriver: 'rclone' } }, '--volume-driver'],
    [{ HostConfig: { CgroupParent: '/a' } }, 'parent cgroup /a'],
    [on({ Links: ['db:alias'] }), 'Links'],
    [on({ IPAMConfig: { IPv6Address: 'fd00::2' } }), 'IPv6Address'],
  ] as const) {
    t.match(containerWarnings(body, made), { length: 1, 0: name })
  }
  const HostConfig = { MaskedPaths: null, VolumeDriver: '' }
  t.strictSame(containerWarnings({ HostConfig, ...on({ GwPriority: 1, Links: null }) }, made), [])
})
