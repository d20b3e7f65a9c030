// A reporter for mocha, in the format of tests/harness/conformance/runner.rs.
//
// With REMOTE=1, the tests of dynalite call AWS. This file redirects those calls to DYNAMODB_PORT on this machine.

const http = require('node:http')

const oneLine = text => text.replace(/\s+/g, ' ').trim()
const report = event => (test, error) =>
  console.log([event, oneLine(test.fullTitle()), oneLine(error?.message ?? '').slice(0, 2000)].join('\t'))

const target = process.env.REMOTE ? { host: '127.0.0.1', hostname: '127.0.0.1', port: process.env.DYNAMODB_PORT } : {}
const request = http.request
let currentTest

// A test sends many requests at once, so an assertion can fail after its test has ended. mocha would then blame the
// next test, or abort the run.
const guard = (test, listener) => () => {
  try {
    if (!test?.isFailed()) listener()
  } catch (error) {
    if (!test?.state) throw error
    report('failed')(test, error)
  }
}

http.request = (options, callback) => {
  const test = currentTest
  return request({ ...options, ...target }, response => {
    const on = response.on.bind(response)
    response.on = (event, listener) => on(event, event === 'end' ? guard(test, listener) : listener)
    callback(response)
  })
}

// A failed test does not delete its items. Large ones would make later tests fail, which expect a single page.
function deleteItems(done) {
  const test = currentTest
  currentTest = undefined
  if (!test?.isFailed() || !test.fullTitle().includes('functionality')) return done()
  const helpers = require(`${process.cwd()}/test/helpers`)
  helpers.clearTable(helpers.testHashTable, 'a', error =>
    error ? done(error) : helpers.clearTable(helpers.testRangeTable, ['a', 'b'], done))
}

module.exports = function (runner) {
  runner.suite.afterEach(deleteItems)
  runner.on('test', report('started')).on('pass', report('passed')).on('fail', report('failed'))
  runner.on('test', test => { currentTest = test })
  runner.on('end', () => {
    // The exit code tells whether all tests have run, and not whether they have passed.
    const isComplete = runner.stats.tests >= runner.total
    process.on('exit', () => { process.exitCode = isComplete ? 0 : 1 })
  })
}
