// How the page builds links to applications, and compares YAML.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { statusMessage } from '../../../crates/tools/dashboard/assets/client/http.js';
import { h } from '../../../crates/tools/dashboard/assets/lib/dom.js';
import { diffLines } from '../../../crates/tools/dashboard/assets/lib/line-diff.js';
import {
  GATEWAYS,
  INGRESSES,
  readGatewayRoute,
  SERVICES,
} from '../../../crates/tools/dashboard/assets/model/network.js';
import { NODES } from '../../../crates/tools/dashboard/assets/model/nodes.js';
import { ruleUrls, serviceUrls } from '../../../crates/tools/dashboard/assets/model/urls.js';
import { versionLine, without, yamlDifferences } from '../../../crates/tools/dashboard/assets/model/yaml.js';

const metadata = { namespace: 'shop', name: 'web' };
const access = { isLocal: false, nodeAddress: '192.0.2.1', ingressPorts: { http: 80, https: 8443 } };

test('a Service has a link for each port that a browser can reach', () => {
  const urls = (port, ingress, isLocal = false) => {
    const spec = { type: 'LoadBalancer', ports: [{ protocol: 'TCP', ...port }] };
    return serviceUrls(SERVICES.read({ metadata, spec, status: { loadBalancer: { ingress } } }), {
      ...access,
      isLocal,
    });
  };
  assert.deepEqual(urls({ port: 80 }), []);
  assert.deepEqual(urls({ port: 80, nodePort: 30080 }), ['http://192.0.2.1:30080/']);
  assert.deepEqual(urls({ port: 443 }, [{ ip: '2001:db8::1' }]), ['https://[2001:db8::1]/']);
  assert.deepEqual(urls({ port: 8080 }, [{ ip: '192.0.2.9' }], true), ['http://localhost:8080/']);
  assert.deepEqual(urls({ port: 5432, nodePort: 30432 }), []);
  assert.deepEqual(urls({ port: 80, nodePort: 30080, protocol: 'UDP' }), []);
});

test('a node says where it has moved the ports of Ingresses', () => {
  const ports = (message) =>
    NODES.read({ metadata, status: { conditions: [{ type: 'kontiki.io/IngressServing', message }] } }).ingressPorts;
  assert.equal(ports('listening on ports 80 and 443'), undefined);
  assert.deepEqual(ports('listening on ports 81 and 82; Ingresses use port 82 for HTTP and 81 for HTTPS'), {
    http: 82,
    https: 81,
  });
});

test('no host or path of an Ingress leads anywhere but to its host', () => {
  for (const [host, path, expected] of [
    ['a.test', '/api(/|$)(.*)', ['http://a.test/api']],
    ['a.test', '/shop/.*', ['http://a.test/shop/']],
    ['a.test', '//b.test/#x', ['http://a.test//b.test/%23x']],
    ['a.test', 'javascript:x', ['http://a.test/javascript:x']],
    ['a.tls.test', '/', ['https://a.tls.test:8443/']],
    ['*.test', '/', []],
    ['javascript:alert(1)//', '/', []],
    ['a.test@b.test', '/', []],
    ['1.2.3.4.5', '/', []],
  ]) {
    const spec = { tls: [{ hosts: ['*.tls.test'] }], rules: [{ host, http: { paths: [{ path, backend: {} }] } }] };
    const route = INGRESSES.read({ metadata, spec });
    assert.deepEqual(ruleUrls(route, route.rules[0], access, []), expected, host + path);
  }
  assert.equal(h('a', { href: 'javascript:alert(1)' }).props.href, undefined);
});

test("an HTTPRoute's links are those of the listeners that accept it", () => {
  const listeners = [
    { name: 'plain', protocol: 'HTTP', port: 8080 },
    { name: 'secure', protocol: 'HTTPS', port: 443, hostname: '*.a.test' },
  ];
  const gateway = GATEWAYS.read({ metadata, spec: { listeners }, status: { addresses: [{ value: '192.0.2.7' }] } });
  const urls = (hostnames, sectionName) => {
    const spec = { hostnames, parentRefs: [{ name: 'web', sectionName }], rules: [{}] };
    const route = readGatewayRoute({ metadata, spec }, { kind: 'HTTPRoute' });
    return ruleUrls(route, route.rules[0], access, [gateway]);
  };
  assert.deepEqual(urls(['x.a.test']), ['https://x.a.test:8443/', 'http://x.a.test:8080/']);
  assert.deepEqual(urls(['x.b.test']), ['http://x.b.test:8080/']);
  assert.deepEqual(urls(['x.a.test'], 'secure'), ['https://x.a.test:8443/']);
  assert.deepEqual(urls([]), ['http://192.0.2.7:8080/']);
});

test('the steps of a comparison give both texts, for all short texts', () => {
  const texts = [['']];
  for (const text of texts) if (text.length < 5) texts.push([...text, 'a'], [...text, 'b']);
  for (const before of texts.map((it) => it.slice(1))) {
    for (const after of texts.map((it) => it.slice(1))) {
      const steps = diffLines(before, after);
      const lines = (skipped) =>
        steps.filter(({ mark }) => mark !== skipped).map(({ mark, index }) => (mark === '-' ? before : after)[index]);
      assert.deepEqual([lines('+'), lines('-')], [before, after]);
    }
  }
  assert.equal(
    diffLines([...'xaybz'], [...'XaYbZ'])
      .map(({ mark }) => mark)
      .join(''),
    '-+ -+ -+',
  );
});

test('fields are omitted, but not text that looks like them', () => {
  const data = 'data:\n  file: |\n    status:\n\n    metadata:\n      resourceVersion: "1"\n';
  const managed = '  managedFields:\n  - fieldsV1:\n      f:data: {}\n      k:{"name":"a b"}: {}\n    manager: x\n';
  const yaml = `${data}metadata:\n${managed}  resourceVersion: "7"\nstatus:\n  list:\n  - a\n  - b: c\nz: 1\n`;
  assert.equal(without(yaml, ['status', 'metadata.managedFields']), `${data}metadata:\n  resourceVersion: "7"\nz: 1\n`);
  assert.equal(versionLine(yaml), 'resourceVersion: "7"');
});

test('the differences of a Secret name its keys, but no value or copy of one', () => {
  const yaml = (value) =>
    `data:\n  a: ${value}\n  b: classified\nmetadata:\n  annotations:\n    copy: |\n      key: ${value}\n`;
  const differences = yamlDifferences(yaml('classified1'), yaml('classified2'), true);
  assert.equal(differences[0].path, 'data.a');
  assert.doesNotMatch(JSON.stringify(differences), /classified/);
});

test('the message of a Status is read from JSON, and from each style of YAML', () => {
  assert.equal(statusMessage('{"message": "no"}'), 'no');
  for (const [scalar, expected] of [
    ['not\n  found', 'not found'],
    ["'a: it''s\n  \"b\"'", 'a: it\'s "b"'],
    ['"a\\n\\"b\\""', 'a\n"b"'],
    ['|-\n  a:\n    b', 'a:\n  b'],
  ]) {
    assert.equal(statusMessage(`details:\n  message: other\nmessage: ${scalar}\nreason: Invalid\n`), expected);
  }
});
