// Tests the parsing of valid and invalid image references.

import t from 'tap'
import { imageFault, parseImage, splitReference } from '../../../core/spec/image.ts'

const hub = { domain: 'docker.io' }
const sha = `sha256:${'0'.repeat(64)}`

t.test('image references are split into their parts, and invalid ones are rejected', async (t) => {
  const cases: readonly (readonly [string, object | undefined])[] = [
    ['nginx', { ...hub, path: 'library/nginx' }],
    ['nginx:1.25', { ...hub, path: 'library/nginx', tag: '1.25' }],
    ['user/app', { ...hub, path: 'user/app' }],
    ['docker.io/nginx', { ...hub, path: 'library/nginx' }],
    ['index.docker.io/user/app', { ...hub, path: 'user/app' }],
    ['localhost/app', { domain: 'localhost', path: 'app' }],
    ['localhost:5000/app:v1', { domain: 'localhost:5000', path: 'app', tag: 'v1' }],
    ['[::1]:5000/app', { domain: '[::1]:5000', path: 'app' }],
    ['Host/app', { domain: 'Host', path: 'app' }],
    [`a.b/c/d_e__f-g.h@${sha}`, { domain: 'a.b', path: 'c/d_e__f-g.h', digest: sha }],
    [`nginx:1@${sha}`, { ...hub, path: 'library/nginx', tag: '1', digest: sha }],
    ['', undefined],
    ['NGINX', undefined],
    ['user/App', undefined],
    ['a b', undefined],
    ['a:', undefined],
    ['a:b:c', undefined],
    ['a@', undefined],
    ['a@sha256:00', undefined],
    [`a@${sha}@${sha}`, undefined],
    [`a@sha512:${'0'.repeat(64)}`, undefined],
    ['a//b', undefined],
    ['-a', undefined],
    ['a-', undefined],
    ['a___b', undefined],
    ['-host.x/a', undefined],
    ['http://a/b', undefined],
    ['f'.repeat(64), undefined],
    [`a.b/${'c'.repeat(256)}`, undefined],
    [`a:${'t'.repeat(129)}`, undefined],
  ]
  for (const [text, want] of cases) t.strictSame(parseImage(text), want, text)
})

t.test("an invalid reference is explained with Docker's message", async (t) => {
  const cases = [
    ['Web', 'repository name (library/Web) must be lowercase'],
    ['reg.x:5000/a/Web:1', 'repository name (a/Web) must be lowercase'],
    ['a b', 'a b'],
    ['Web:', 'repository name (library/Web) must be lowercase'],
    ['A B', 'A B'],
    ['', 'it is empty'],
  ] as const
  for (const [text, want] of cases) {
    t.equal(imageFault(text), `invalid reference format: ${want}`, text)
  }
})

t.test("the colon of a digest or of a port is not taken for a tag's", async (t) => {
  for (const repository of ['web', 'localhost:5000/shop/web']) {
    for (const [suffix, tag, digest] of [
      ['', '', ''],
      [':1', '1', ''],
      [`@${sha}`, '', sha],
      [`:1@${sha}`, '1', sha],
    ]) {
      t.strictSame(splitReference(`${repository}${suffix}`), { repository, tag, digest })
    }
  }
})
