// Tests the parsing of typical resolv.conf files.

import t from 'tap'
import { normalDomains, parseResolvConf } from '../../../net/dns/resolv-conf.ts'

t.test('a resolv.conf is read as the C library reads it', async (t) => {
  const rows: readonly {
    readonly name: string
    readonly text: string
    readonly resolvers?: readonly string[]
    readonly search?: readonly string[]
  }[] = [
    { name: 'nothing', text: '' },
    { name: 'comments', text: '# nameserver 1.1.1.1\n; search x\n' },
    { name: 'a stub on loopback', text: 'nameserver 127.0.0.53\n', resolvers: ['127.0.0.53'] },
    {
      name: 'several, with tabs, trailing words and repeats',
      text: 'nameserver\t10.0.0.2 x\n nameserver 10.0.0.3\nnameserver 10.0.0.2\n',
      resolvers: ['10.0.0.2', '10.0.0.3'],
    },
    {
      name: 'IPv6, with a zone',
      text: 'nameserver FD00::0:1\nnameserver fe80::1%eth0\n',
      resolvers: ['fd00::1', 'fe80::1%eth0'],
    },
    { name: 'invalid addresses', text: 'nameserver dns.example\nnameserver\nnameserver 1.2.3\n' },
    {
      name: 'the last search line',
      text: 'domain old.example\nsearch Corp.Example lab.example.\noptions ndots:5\n',
      search: ['corp.example', 'lab.example'],
    },
    { name: 'an empty search list', text: 'search .\n' },
  ]
  for (const { name, text, resolvers = [], search = [] } of rows) {
    t.same(parseResolvConf(text), { resolvers, search }, name)
  }
  const many = Array.from({ length: 20 }, (_, index) => `nameserver 10.0.0.${index}\n`).join('')
  t.equal(parseResolvConf(many).resolvers.length, 8)
  t.same(normalDomains(['.', 'A.', 'a', '', 'b..c']), ['a'])
})
