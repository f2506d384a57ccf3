// Checks that test/e2e/api/wrong-requests.test.ts has a sample for every route. For a new route, add
// one to api-samples.ts or web-samples.ts in test/support/fuzz/routes.

import t from 'tap'
import { findEngineRoute } from '../../../agent/api/embedded/routes.ts'
import { pathOf } from '../../../agent/api/http/version.ts'
import { findClusterRoute } from '../../../agent/api/routes.ts'
import { routeNames, routeTable } from '../../../agent/web-ui/server/route-table.ts'
import { apiSamples } from '../../support/fuzz/routes/api-samples.ts'
import { encodeRequest } from '../../support/fuzz/routes/sample.ts'
import { apiVisits } from '../../support/fuzz/routes/visits.ts'
import { webSamples } from '../../support/fuzz/routes/web-samples.ts'

t.test('every route of the API has a sample, and every sample has a route', async (t) => {
  const visited = new Set(apiVisits().map(({ route }) => route))
  t.strictSame([...visited].sort(), Object.keys(apiSamples).sort())
})

t.test('no sample of the API is served by another route', async (t) => {
  const astray = apiVisits().filter(({ route, sample }) => {
    const { method, path } = encodeRequest(route, sample)
    const found = findClusterRoute(method, pathOf(path)) ?? findEngineRoute(method, pathOf(path))
    return `${method} ${found?.route.path.replace('*', '')}` !== route
  })
  t.strictSame(astray, [])
})

t.test('the samples of the web UI set every field of every route', async (t) => {
  for (const name of routeNames) {
    const fields = [webSamples[name]]
      .flat()
      .flatMap(({ query, body }) => Object.keys(query ?? body ?? {}))
    t.strictSame(new Set(fields), new Set(routeTable[name].fields), name)
  }
})
