// Tests API version negotiation with clients and version translation for the engine.

import t from 'tap'
import {
  checkVersion,
  defaultVersion,
  pathForEngine,
  requireParameters,
} from '../../../../agent/api/http/version.ts'

t.test('a request without a version gets API 1.46, or that of a newer Docker', async (t) => {
  t.equal(defaultVersion(undefined), '1.46')
  t.equal(defaultVersion('1.41'), '1.46')
  t.equal(defaultVersion('1.47'), '1.47')
  t.equal(defaultVersion('1.90'), '1.52')
})

t.test("unsupported versions are rejected with Docker's messages", async (t) => {
  t.throws(() => checkVersion('1.23'), {
    message:
      'client version 1.23 is too old. Minimum supported API version is 1.24, please upgrade your client to a newer version',
  })
  t.throws(() => checkVersion('1.99'), {
    message: 'client version 1.99 is too new. Maximum supported API version is 1.52',
  })
  t.doesNotThrow(() => checkVersion('1.24'))
})

t.test("a forwarded path uses the engine's nearest supported version", async (t) => {
  const limits = { min: '1.25', max: '1.41' }
  const rows = [
    { given: '/v1.44/containers/json?all=1', want: '/v1.41/containers/json?all=1' },
    { given: '/v1.24/containers/json', want: '/v1.25/containers/json' },
    { given: '/v1.30/info', want: '/v1.30/info' },
    { given: '/containers/json', want: '/containers/json' },
    { given: '/volumes/v1.44', want: '/volumes/v1.44' },
  ]
  for (const { given, want } of rows) t.equal(pathForEngine(given, limits), want)
  t.equal(pathForEngine('/v1.44/info', undefined), '/v1.44/info', 'unknown limits change nothing')
})

t.test('a parameter that an older engine would ignore is rejected', async (t) => {
  const stop = '/v1.44/containers/web/stop?signal=SIGINT&t=5'
  t.throws(() => requireParameters(stop, '1.41'), {
    message:
      "signal requires API 1.42, but this node's engine supports only 1.41: upgrade the engine, or omit signal",
  })
  for (const [url, engine] of [
    [stop, '1.42'],
    [stop.replace('1.44', '1.41'), '1.41'],
    ['/v1.44/containers/web/stop?t=5', '1.41'],
    ['/v1.44/containers/web/kill?signal=SIGINT', '1.41'],
  ] as const) {
    t.doesNotThrow(() => requireParameters(url, engine), url)
  }
})
