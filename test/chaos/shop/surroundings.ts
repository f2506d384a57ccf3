// Lists the awkward surroundings of the site test. By default, the test runs in all of them.
//
//   n1  manager   'cloud-manager': 10.0.0.4 behind one-to-one NAT
//   n2  worker    data and a data disk; 'dns-server': dnsmasq
//   n3  worker    data; 'nat-worker': 192.168.1.10 behind a router that admits nothing;
//                 'docker-worker': Docker instead of the built-in runtime
//   n4  worker    no data; it shares the floating address with n2, and can become a manager
//   n5  worker    'offline-node': 192.168.1.10 behind another router, and off in most rounds
//
// 'neighbor' adds a machine at 10.0.1.4 that is not a node, and that the nodes reach through a router.

const all = [
  'cloud-manager',
  'nat-worker',
  'docker-worker',
  'neighbor',
  'dns-server',
  'offline-node',
] as const

export type Surrounding = (typeof all)[number]

/** Returns the surroundings that the variable SURROUNDINGS selects. */
export function selectSurroundings(): readonly Surrounding[] {
  const list = process.env['SURROUNDINGS'] || all.join(',')
  if (list === 'none') return []
  return list.split(',').map((name) => {
    const found = all.find((each) => each === name)
    if (found !== undefined) return found
    throw new Error(
      `SURROUNDINGS has "${name}", but it must be "none" or a list of ${all.join(', ')}`,
    )
  })
}
