// Tests the X-Forwarded headers that a task receives for trusted and untrusted clients.

import t from 'tap'
import { forwardedFields } from '../../../net/web/forwarded.ts'
import { formatFields } from '../../../net/web/http1/head.ts'

function told(lines: readonly string[], isTrusted: boolean, prefix?: string): readonly string[] {
  const head = {
    method: 'GET',
    target: '/',
    authority: 'a.test:8',
    length: 0,
    fields: lines.flatMap((line) => line.split(': ')),
    takesTrailers: false,
    upgrade: undefined,
  }
  const origin = { address: '192.0.2.1', isTrusted, scheme: 'https' } as const
  return formatFields(forwardedFields(head, origin, prefix))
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
