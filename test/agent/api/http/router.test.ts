// Tests route matching and the extraction of path parameters.

import t from 'tap'
import { createRouter } from '../../../../agent/api/http/router.ts'

const handle = async (): Promise<void> => undefined
const find = createRouter([
  { method: 'GET', path: '/images/{name*}/json', handle },
  { method: 'GET', path: '/nodes/{id}', handle },
  { method: 'GET', path: '/nodes/self', handle },
  { method: 'GET', path: '/nodes', handle },
])

const rows = [
  { given: 'GET /nodes', want: ['/nodes'] },
  { given: 'GET /nodes/', want: ['/nodes'] },
  { given: 'GET /nodes/self', want: ['/nodes/self'] },
  { given: 'GET /nodes/a%2Fb', want: ['/nodes/{id}', 'a/b'] },
  { given: 'GET /nodes/50%', want: ['/nodes/{id}', '50%'] },
  { given: 'GET /nodes/{id}', want: ['/nodes/{id}', '{id}'] },
  { given: 'GET /images/host:5000/web:1/json', want: ['/images/{name*}/json', 'host:5000/web:1'] },
  { given: 'POST /nodes', want: undefined },
  { given: 'GET /nodes/a/b', want: undefined },
  { given: 'GET /node', want: undefined },
]

t.test('each path matches the expected route and parameters', async (t) => {
  for (const { given, want } of rows) {
    const [method = '', path = ''] = given.split(' ')
    const found = find(method, path)
    t.same(found && [found.route.path, ...found.params], want, given)
  }
})
