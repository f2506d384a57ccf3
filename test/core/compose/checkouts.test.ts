// Two checkouts of a project have the same services, whatever their versions.

import t from 'tap'
import { checkoutDifference } from '../../../core/compose/checkouts.ts'

const deployed = new Map([
  ['shop_web', 'acme/web:1'],
  ['shop_db', 'postgres:17'],
])
const db = { image: 'postgres:17' }

const cases: readonly (readonly [string, readonly object[], RegExp?])[] = [
  [
    'other tags',
    [{ services: { web: { image: 'acme/web:2' }, db: { image: 'docker.io/library/postgres' } } }],
  ],
  ['a build', [{ services: { web: { build: '.', image: 'mine' }, db } }]],
  ['a variable as the image', [{ services: { web: { image: '$IMAGE' }, db } }]],
  ['a service in a profile', [{ services: { web: {}, db, debug: { profiles: ['x'] } } }]],
  [
    'an override file',
    [{ services: { web: { image: 'old' } } }, { services: { web: { image: 'acme/web' }, db } }],
  ],
  ['files that could not be read', [{ include: ['blog.yaml'] }], /lack its service/],
  [
    'another program',
    [{ services: { web: { image: 'nginx:$TAG' }, db } }],
    /shop_web runs .*acme\/web instead of .*nginx/,
  ],
  ['one more service', [{ services: { web: {}, db, cache: {} } }], /has no service shop_cache/],
  ['a missing service', [{ services: { web: {} } }], /lack its service shop_db/],
]

for (const [name, documents, difference] of cases)
  t.test(`a checkout with ${name} is ${difference ? 'another' : 'the same'} project`, async (t) => {
    const found = checkoutDifference('shop', documents, deployed)
    if (difference === undefined) t.equal(found, undefined)
    else t.match(found, difference)
  })
