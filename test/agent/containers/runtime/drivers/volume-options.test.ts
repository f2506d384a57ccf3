// Tests the conversion of a volume's driver options to the arguments of mount(2).

import t from 'tap'
import {
  describeSource,
  hasOptions,
  parseVolumeOptions,
  serverOf,
  withAddress,
} from '../../../../../agent/containers/runtime/drivers/volume-options.ts'

t.test('generic options become flags, and the other options are kept in order', async (t) => {
  for (const [o, flags, data] of [
    ['', 0, []],
    ['defaults,ro,size=1m,noexec,uid=7', 1 | 8, ['size=1m', 'uid=7']],
    ['ro,rw,rprivate', 0, []],
    ['rbind,nosuid', 4096 | 16384 | 2, []],
    ['password=a,,ro,nodev', 4, ['password=a,,ro']],
    ['pass=a,,,ro', 1, ['pass=a,,']],
  ] as const) {
    const request = parseVolumeOptions({ type: 'tmpfs', device: '/d', o })
    t.strictSame([request.flags, request.data], [flags, data], o)
  }
})

t.test('a volume whose options are all empty mounts nothing', async (t) => {
  t.notOk(hasOptions({ type: '', device: '', o: '' }))
  t.ok(hasOptions({ type: '', device: '/data', o: 'bind' }))
})

t.test('invalid options are refused by name, and no error contains a password', async (t) => {
  const o = 'password=hunter2'
  for (const [options, message] of [
    [{ type: 'nfs', device: ':/a', o, color: 'red' }, 'invalid option: "color"'],
    [{ type: 'nfs', o }, 'missing required option: "device"'],
    [{ device: ':/a', o }, 'missing required option: "type"'],
    [{ size: '1g' }, 'use o=size=1g'],
    [{ type: 'none', device: 'data', o: 'bind' }, 'must be an absolute path, but it is data'],
    [{ type: 'none', device: '/data' }, 'needs the option o=bind'],
    [{ type: 'cifs', device: '//nas:445/a', o }, 'port not allowed'],
    [{ type: 'cifs', device: '//ann:hunter2@nas/a' }, 'credentials not allowed'],
    [{ type: 'cifs', device: '//nas/a', o: `${o}\0` }, 'zero byte'],
    [{ type: 'cifs', device: '//nas/a', o: o.repeat(300) }, 'longer than 4095 bytes'],
  ] as const) {
    const error = t.throws(() => parseVolumeOptions(options), { message })
    t.notMatch(String(error), 'hunter2')
  }
})

t.test('the server is taken from addr, or else from a CIFS device', async (t) => {
  for (const [options, server] of [
    [{ type: 'nfs', device: ':/a', o: 'clientaddr=x,addr=nas' }, 'nas'],
    [{ type: 'nfs', device: ':/a' }, ''],
    [{ type: 'cifs', device: '//nas/my share' }, 'nas'],
    [{ type: 'cifs', device: '//nas/a', o: 'addr=other' }, 'other'],
    [{ type: 'cifs', device: '//nas/a', o: 'password=x,,addr=y' }, 'nas'],
    [{ type: 'tmpfs', device: 'tmpfs', o: 'addr=nas' }, ''],
  ] as const) {
    t.equal(serverOf(parseVolumeOptions(options)), server)
  }
  const request = parseVolumeOptions({ type: 'cifs', device: '//nas/a', o: 'pass=x,addr=nas' })
  t.strictSame(withAddress(request, '127.0.0.9').data, ['addr=127.0.0.9', 'pass=x'])
  t.equal(describeSource(request), 'cifs //nas/a on nas')
})
