// Tests how registry credentials are parsed, formatted and looked up.

import t from 'tap'
import {
  findLogin,
  formatRegistryAuth,
  hubAddress,
  padAuth,
  parseRegistryAuth,
  readLogin,
  registryOf,
} from '../../../core/spec/registry-login.ts'

const none = { user: '', password: '', identityToken: '', registryToken: '' }

t.test('credentials of any length are encoded as padded base64url', async (t) => {
  for (const password of ['a', 'ab', 'abc', 'ä?>~:', '']) {
    const login = { ...none, user: 'ann', password }
    const header = formatRegistryAuth(login, 'reg.example')
    t.match(header, /^[\w-]+=*$/, password)
    t.equal(header.length % 4, 0, password)
    t.strictSame(parseRegistryAuth(header), login)
    t.strictSame(JSON.parse(Buffer.from(header, 'base64url').toString()), {
      username: 'ann',
      serveraddress: 'reg.example',
      ...(password === '' ? {} : { password }),
    })
    const plain = Buffer.from(header, 'base64url')
    for (const other of [plain.toString('base64url'), plain.toString('base64')]) {
      t.equal(padAuth(other), header)
      t.strictSame(parseRegistryAuth(other), login)
    }
  }
  t.equal(formatRegistryAuth(undefined, 'reg.example'), 'e30=')
})

t.test('every form of credentials that clients send is parsed', async (t) => {
  const auth = Buffer.from('ann:a:b\0\0').toString('base64')
  const cases = [
    { given: { auth }, want: { ...none, user: 'ann', password: 'a:b' } },
    { given: { Username: 'ann', Password: 'x' }, want: { ...none, user: 'ann', password: 'x' } },
    { given: { identitytoken: 'T' }, want: { ...none, identityToken: 'T' } },
    { given: { registrytoken: 'T', auth: 7 }, want: { ...none, registryToken: 'T' } },
    { given: { username: '', serveraddress: 'reg.example' }, want: undefined },
    { given: null, want: undefined },
  ]
  for (const { given, want } of cases) t.strictSame(readLogin(given), want, JSON.stringify(given))
  t.equal(parseRegistryAuth(undefined), undefined)
  for (const wrong of ['%%%', 'bm90IGpzb24=']) {
    t.throws(() => parseRegistryAuth(wrong), { code: 'bad-request', message: /log in again/ })
  }
})

t.test("credentials are found regardless of how the registry's address is written", async (t) => {
  const cases = [
    ['https://reg.example/v2/', 'reg.example'],
    ['Reg.example:5000/', 'reg.example:5000'],
    ['http://[::1]:5000', '[::1]:5000'],
    [hubAddress, 'docker.io'],
    ['index.docker.io', 'docker.io'],
  ] as const
  for (const [address, registry] of cases) {
    t.equal(registryOf(address), registry)
    t.equal(findLogin({ other: 1, [address]: 2 }, registry), 2, address)
    t.equal(findLogin({ [address]: 2 }, 'elsewhere.example'), undefined)
  }
  const both = { 'https://reg.example/v1/': 1, 'reg.example': 2, 'docker.io': 3, [hubAddress]: 4 }
  t.equal(findLogin(both, 'reg.example'), 2)
  t.equal(findLogin(both, 'docker.io'), 4)
  t.equal(findLogin({}, 'constructor'), undefined)
})
