// Tests which clients a published port accepts, and which connections it closes when it is full.

import t from 'tap'
import { defaultIngressPolicy } from '../../../core/object/ingress-policy.ts'
import { ClientAdmission, type Overflow, type Seat } from '../../../net/balance/client-admission.ts'
import { Descriptors } from '../../../net/balance/descriptors.ts'
import { defaultLimits } from '../../../net/balance/published-port.ts'

function open({
  portMax = 10,
  openFilesMax = 1_000,
  descriptors = new Descriptors(openFilesMax),
  overflows = [] as Overflow[],
} = {}): ClientAdmission {
  const clock = { nowMs: () => 60_000 }
  const limits = { ...defaultLimits, connectionsPerPortMax: portMax }
  return new ClientAdmission({ clock, limits, descriptors, onFull: (one) => overflows.push(one) })
}

/** Admits a connection that adds `name` to `ended` when it is closed. */
function join(
  admission: ClientAdmission,
  address: string,
  ended: string[],
  { name = address, isSilent = false, activeAtMs = 60_000 } = {},
): Seat | undefined {
  const seat = admission.admit(address)
  const flow = { isSilent, activeAtMs: () => activeAtMs, destroy: () => void ended.push(name) }
  if (seat !== undefined) seat.flow = flow
  return seat
}

function fill(
  admission: ClientAdmission,
  addressOf: (at: number) => string,
  ended: string[],
): Seat[] {
  const seats: Seat[] = []
  for (;;) {
    const seat = join(admission, addressOf(seats.length), ended)
    if (seat === undefined) return seats
    seats.push(seat)
  }
}

t.test('a full port rejects clients until one disconnects', async (t) => {
  const admission = open({ portMax: 2 })
  const seats = ['192.0.2.1', '192.0.2.2', '192.0.2.3'].map((address) => admission.admit(address))
  t.same(seats.map(Boolean), [true, true, false])
  admission.dismiss(seats[0] as Seat)
  t.ok(admission.admit('192.0.2.3'))
  t.match(admission, { count: 2, refused: 1 })
})

t.test('the limit per address applies to all clients except trusted load balancers', async (t) => {
  const admission = open()
  const trustedProxies = ['192.0.2.9/32']
  admission.setPolicy({ ...defaultIngressPolicy, clientConnectionsMax: 1, trustedProxies })
  t.ok(admission.admit('192.0.2.1'))
  t.notOk(admission.admit('192.0.2.1'))
  t.ok(admission.admit('192.0.2.2'))
  t.ok(admission.admit('192.0.2.9') && admission.admit('192.0.2.9'))
})

t.test('the number of clients is limited by the available descriptors', async (t) => {
  // Each connection needs two descriptors, and a quarter of all descriptors is reserved.
  const admission = open({ openFilesMax: 8 })
  t.same(
    [1, 2, 3, 4].map((part) => admission.admit(`192.0.2.${part}`) !== undefined),
    [true, true, true, false],
  )
})

t.test('a full port closes connections that have been unused for a long time', async (t) => {
  const ended: string[] = []
  const admission = open({ portMax: 2 })
  join(admission, '192.0.2.1', ended, { name: 'old', isSilent: true, activeAtMs: 50_000 })
  join(admission, '192.0.2.2', ended, { name: 'new', isSilent: true, activeAtMs: 50_001 })
  t.same(ended, [])
  admission.admit('192.0.2.3')
  t.same(ended, ['old'])
})

t.test('a newcomer replaces an idle connection of the client that has the most', async (t) => {
  const [ended, overflows]: [string[], Overflow[]] = [[], []]
  const admission = open({ portMax: 5, overflows })
  for (const name of ['a', 'b']) join(admission, '192.0.2.1', ended, { name, isSilent: true })
  for (const name of ['c', 'd', 'e'])
    join(admission, '192.0.2.2', ended, { name, isSilent: name === 'd' })
  t.notOk(join(admission, '192.0.2.2', ended), 'a client does not replace its own connections')
  t.notOk(join(admission, '192.0.2.1', ended), 'two clients do not take turns')
  t.ok(join(admission, '192.0.2.3', ended))
  t.same(ended, ['d'])
  t.same(overflows.at(-1), { limit: 'port', refused: 0, evicted: 1, client: '192.0.2.2' })
  t.equal(admission.count, 5)
})

t.test('all addresses of an IPv6 /64 count as one client', async (t) => {
  const ended: string[] = []
  const admission = open()
  fill(admission, (at) => `2001:db8::${at + 1}:0:0:1`, ended)
  t.ok(join(admission, '2001:db8:0:1::1', ended))
  t.same(ended, ['2001:db8::1:0:0:1'])
})

t.test('a load balancer keeps its connections, but a client behind it does not', async (t) => {
  const ended: string[] = []
  const admission = open()
  admission.setPolicy({ ...defaultIngressPolicy, trustedProxies: ['192.0.2.9/32'] })
  const seats = fill(admission, () => '192.0.2.9', ended)
  t.notOk(join(admission, '192.0.2.1', ended))
  for (const seat of seats) admission.attribute(seat, '198.51.100.1')
  t.ok(join(admission, '192.0.2.9', ended))
  t.equal(ended.length, 1)
})

t.test('a client that uses all descriptors loses one to a newcomer on another port', async (t) => {
  const ended: string[] = []
  const descriptors = new Descriptors(80)
  const { length } = fill(open({ portMax: 99, descriptors }), () => '192.0.2.1', ended)
  t.equal(length, descriptors.connectionsMax)
  t.ok(join(open({ descriptors }), '192.0.2.2', ended))
  t.same(ended, ['192.0.2.1'])
  t.notOk(descriptors.take())
})

t.test('only a client with few connections can borrow descriptors to reach a task', async (t) => {
  const descriptors = new Descriptors(80)
  const admission = open({ portMax: 99, descriptors })
  join(admission, '192.0.2.2', [])
  fill(admission, () => '192.0.2.1', [])
  const take = (address: string): boolean =>
    descriptors.take(descriptors.mayBorrow(admission.loadOf(address)))
  t.same(['192.0.2.1', '192.0.2.2'].map(take), [false, true])
})

t.test('borrowed descriptors are repaid by the client with the largest load', async (t) => {
  const ended: string[] = []
  const descriptors = new Descriptors(80)
  fill(open({ portMax: 99, descriptors }), () => '192.0.2.1', ended)
  const loans = [1, 2, 3].map(() => descriptors.take(true))
  t.same(loans, [true, true, false], 'the loan is limited')
  t.same(ended, [])
  descriptors.settle()
  t.same(ended, ['192.0.2.1', '192.0.2.1'])
})
