// Tests the selection of a platform from an image index.

import t from 'tap'
import {
  architectureName,
  checkPlatform,
  choosePlatform,
  isOwnPlatform,
  parsePlatform,
  platformOfTask,
} from '../../../../agent/containers/images/platform.ts'

type Row = readonly [architecture: string, variant?: string]

function chosen(...rows: readonly Row[]): string {
  const manifests = rows.map(([architecture, variant]) => ({
    digest: `${architecture}${variant ?? ''}`,
    platform: { os: 'linux', architecture, ...(variant === undefined ? {} : { variant }) },
  }))
  return choosePlatform({ manifests }).digest
}

t.test('the native platform is preferred, with a 32-bit platform as the fallback', async (t) => {
  const own = architectureName()
  const narrow: readonly Row[] = own === 'amd64' ? [['386']] : [['arm', 'v7']]
  const worse: readonly Row[] = own === 'amd64' ? [] : [['arm', 'v5']]
  t.equal(chosen(...worse, ...narrow, ['s390x'], [own]), own)
  t.equal(chosen(...worse, ['s390x'], ...narrow), (narrow[0] ?? []).join(''))
  t.throws(() => chosen(['s390x'], ['riscv64']), {
    code: 'not-found',
    message: /no matching manifest for linux\/.*there is linux\/s390x, linux\/riscv64/,
  })
})

t.test('alternative architecture names and default variants are recognized', async (t) => {
  const names: readonly Row[] =
    architectureName() === 'amd64' ? [['x86_64'], ['amd64', 'v1']] : [['aarch64'], ['arm64', '8']]
  for (const row of names) t.equal(chosen(['s390x'], row), row.join(''))
})

t.test('an explicit platform is parsed, selected and checked', async (t) => {
  const arm = parsePlatform('linux/arm/v7')
  t.same(arm, { os: 'linux', architecture: 'arm', variant: 'v7' })
  t.same(parsePlatform('x86_64'), { os: 'linux', architecture: 'amd64', variant: '' })
  for (const wrong of ['', 'linux/', 'windows/amd64', 'linux/a/b/c']) {
    t.throws(() => parsePlatform(wrong), { code: 'bad-request', message: /linux\/ARCHITECTURE/ })
  }
  const manifests = [
    { digest: 'one', platform: { os: 'linux', architecture: 's390x' } },
    { digest: 'two', platform: { os: 'linux', architecture: 'arm', variant: '7' } },
  ]
  t.equal(choosePlatform({ manifests }, arm).digest, 'two')
  t.throws(() => checkPlatform('web:1', parsePlatform('s390x'), arm), {
    code: 'not-found',
    message: /web:1 was found but .* wanted linux\/arm\/v7, actual: linux\/s390x/,
  })
  t.notOk(isOwnPlatform(parsePlatform('s390x')))
  t.ok(isOwnPlatform(parsePlatform(architectureName())))
})

t.test('a task gets the ARM variant that it names, or else an older one', async (t) => {
  const choose = (architecture: string, ...variants: readonly string[]): string => {
    const manifests = ['arm64', ...variants].map((digest) => ({
      digest,
      platform: parsePlatform(`linux/${digest}`),
    }))
    const placement = { platforms: [{ architecture }] }
    const spec = { container: { image: 'a' }, networks: [], forceUpdate: 0, placement }
    return choosePlatform({ manifests }, platformOfTask({ spec }, 'aarch64') ?? 'arm64').digest
  }
  t.equal(choose('arm', 'arm/v6', 'arm/v7'), 'arm/v7')
  t.equal(choose('arm', 'arm/v5', 'arm/v6'), 'arm/v6')
  t.equal(choose('armv6l', 'arm/v7', 'arm/v6'), 'arm/v6')
  t.equal(choose('', 'arm/v7'), 'arm64')
  t.throws(() => choose('armv5l', 'arm/v7'), { code: 'not-found' })
})
