// Tests the X-Forwarded headers that a task receives for trusted and untrusted clients.

import t from 'tap'
import { parseCidr } from '../../../core/base/address.ts'
import { clientAddressOf, forwardedFields } from '../../../net/web/forwarded.ts'
import { formatFields } from '../../../net/web/http1/head.ts'
import { fieldOf, type RequestHead } from '../../../net/web/message.ts'

function headOf(lines: readonly string[], authority = 'a.test:8'): RequestHead {
  return {
    method: 'GET',
    target: '/',
    authority,
    length: 0,
    fields: lines.flatMap((line) => line.split(': ')),
    takesTrailers: false,
    upgrade: undefined,
  }
}

function told(lines: readonly string[], isTrusted: boolean, prefix?: string): readonly string[] {
  const origin = { address: '192.0.2.1', isTrusted, scheme: 'https' } as const
  return formatFields(forwardedFields(headOf(lines), origin, prefix))
    .trim()
    .split('\r\n')
}

const own = [
  ...['X-Forwarded-For: 192.0.2.1', 'X-Forwarded-Proto: https', 'X-Forwarded-Host: a.test:8'],
  ...['X-Forwarded-Port: 8', 'X-Real-IP: 192.0.2.1'],
]
const disguised = [
  'X_Forwarded_For',
  'x-forwarded_host',
  'X.Real.IP',
  'Proxy',
  'Content_Length',
  'Transfer_Encoding',
]

t.test(
  "a client's own forwarding headers are dropped in every spelling, and other headers are kept",
  async (t) => {
    const claims = [
      'X-Forwarded-For',
      'x-forwarded-PROTO',
      'X-Forwarded-Prefix',
      'X-Forwarded',
      'X-Real-Ip',
      'Forwarded',
    ]
    for (const name of [...claims, ...disguised])
      t.strictSame(told([`${name}: evil`], false), own, name)
    const others = ['X-Forwardedness: 1', 'X-Real-IPs: 1', 'My_Own_Field: 1', 'Proxy-Status: 1']
    t.strictSame(told(others, false, '/api'), [...others, ...own, 'X-Forwarded-Prefix: /api'])
  },
)

t.test("a trusted load balancer's headers are kept, and its address is appended", async (t) => {
  const said = ['x-forwarded-proto: http', 'Forwarded: for=a', 'X-Real-IP: a']
  t.strictSame(told(['X-Forwarded-For: a, b', ...said, 'x-forwarded-for: c'], true), [
    ...[...said, 'X-Forwarded-For: a, b, c, 192.0.2.1'],
    ...['X-Forwarded-Host: a.test:8', 'X-Forwarded-Port: 8'],
  ])
  t.strictSame(
    told(
      disguised.map((name) => `${name}: evil`),
      true,
    ),
    own,
    'disguised headers are still dropped',
  )
})

t.test('X-Forwarded-Port is the port of the URL that the client used', async (t) => {
  const table = [
    ['a.test:8443', 'https', false, [], '8443'],
    ['a.test', 'https', false, [], '443'],
    ['a.test:', 'http', false, [], '80'],
    ['[::1]', 'http', false, [], '80'],
    ['[::1]:81', 'http', false, [], '81'],
    ['a.test', 'http', false, ['X-Forwarded-Proto: https', 'X-Forwarded-Host: a:1'], '80'],
    ['a.test', 'http', true, ['X-Forwarded-Proto: https'], '443'],
    ['a.test', 'https', true, ['X-Forwarded-Proto: http'], '80'],
    ['a.test', 'http', true, ['X-Forwarded-Host: a.test:8443'], '8443'],
    ['a.test:1', 'http', true, ['X-Forwarded-Port: 2'], '2'],
  ] as const
  for (const [authority, scheme, isTrusted, lines, port] of table) {
    const origin = { address: '192.0.2.1', isTrusted, scheme }
    const fields = forwardedFields(headOf(lines, authority), origin, undefined)
    t.equal(fieldOf(fields, 'x-forwarded-port'), port, `${scheme} ${authority} ${lines}`)
  }
})

t.test('the real client is the rightmost address that is not a trusted proxy', async (t) => {
  const proxies = ['10.0.0.0/8'].flatMap((text) => parseCidr(text) ?? [])
  const clientOf = (address: string, ...values: readonly string[]): string | undefined => {
    const head = headOf(values.map((value) => `X-Forwarded-For: ${value}`))
    const isTrusted = address.startsWith('10.')
    return clientAddressOf(head, { address, isTrusted, scheme: 'http' }, proxies)
  }
  t.equal(clientOf('192.0.2.1', '192.0.2.2'), '192.0.2.1')
  t.equal(clientOf('::ffff:192.0.2.1'), '192.0.2.1')
  t.equal(clientOf('fe80::1%eth0'), 'fe80::1')
  t.equal(clientOf('10.0.0.1'), '10.0.0.1')
  t.equal(clientOf('10.0.0.1', 'invented, 192.0.2.2', '192.0.2.3,10.0.0.2'), '192.0.2.3')
  t.equal(clientOf('10.0.0.1', '10.0.0.3, 10.0.0.2'), '10.0.0.3')
  t.equal(clientOf('10.0.0.1', '192.0.2.2:5000'), '192.0.2.2')
  t.equal(clientOf('10.0.0.1', '[2001:DB8::1]:5000'), '2001:db8::1')
  t.equal(clientOf('10.0.0.1', '192.0.2.2, unknown'), undefined)
})
