// Tests that proxies are selected according to Go's rules.

import t from 'tap'
import { proxyFor, proxySettingsOf } from '../../../agent/outbound/proxy-rules.ts'

const proxy = 'http://proxy.example:3128'

t.test('hosts in NO_PROXY and loopback addresses bypass the proxy', async (t) => {
  const cases: readonly (readonly [string, string, boolean])[] = [
    ['', 'https://reg.example/v2/', true],
    ['', 'https://localhost:5000', false],
    ['', 'http://127.0.0.2', false],
    ['', 'https://[::1]:5000', false],
    ['10.0.0.0/8', 'https://10.1.2.3:5000', false],
    ['10.0.0.0/8', 'https://11.1.2.3', true],
    ['fd00::/8', 'https://[fd00::5]', false],
    ['10.1.2.3:80', 'http://10.1.2.3', false],
    ['10.1.2.3:80', 'https://10.1.2.3', true],
    ['[fd00::5]:443', 'https://[fd00::5]', false],
    ['fd00::5', 'https://[fd00::5]', false],
    ['a.example, Corp.example', 'https://registry.corp.example', false],
    ['corp.example', 'https://corp.example', false],
    ['corp.example', 'https://notcorp.example', true],
    ['corp.example:5000', 'https://corp.example', true],
    ['.corp.example', 'https://corp.example', true],
    ['.corp.example', 'https://a.corp.example', false],
    ['*.corp.example', 'https://a.corp.example', false],
    ['*.corp.example', 'https://corp.example', true],
    ['bücher.example', 'https://xn--bcher-kva.example', false],
    ['x, *', 'https://reg.example', false],
    [', :80,', 'http://reg.example', true],
  ]
  for (const [none, url, isProxied] of cases) {
    const found = proxyFor(new URL(url), { http: proxy, https: proxy, none })
    t.equal(found !== undefined, isProxied, `${none} ${url}`)
  }
})

t.test('a proxy may omit its scheme, and its variable may be in upper or lower case', async (t) => {
  const url = new URL('https://reg.example')
  const find = (env: Readonly<Record<string, string>>): string | undefined =>
    proxyFor(url, proxySettingsOf(env))?.href
  t.equal(find({ HTTPS_PROXY: 'proxy:3128' }), 'http://proxy:3128/')
  t.equal(find({ https_proxy: 'ann:pw@10.0.0.1:3128' }), 'http://ann:pw@10.0.0.1:3128/')
  t.equal(find({ HTTPS_PROXY: 'socks5://a:1', https_proxy: proxy }), 'socks5://a:1')
  t.equal(find({ HTTP_PROXY: proxy, HTTPS_PROXY: '' }), undefined)
  for (const [value, shown] of [
    ['ftp://ann:secret@a:1', 'ftp://...@a:1'],
    ['ann:secret@a:port', '...@a:port'],
  ]) {
    t.throws(() => find({ HTTPS_PROXY: value ?? '' }), {
      code: 'invalid-argument',
      message: `HTTPS_PROXY=${shown} is not a valid proxy; use http://HOST:PORT, https:// or socks5://`,
    })
  }
})
