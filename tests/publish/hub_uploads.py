"""The part of the Hugging Face Hub that takes uploads. Large files come by Git LFS, not Xet."""

from __future__ import annotations

import base64
import contextlib
import json
import threading
from dataclasses import dataclass, field

from flask import Flask, request
from werkzeug.serving import make_server

TOKEN = "hf_dummy_token_of_the_tests"


@dataclass
class Repo:
    private: bool
    files: dict = field(default_factory=dict)
    commits: int = 0

    @property
    def sha(self):
        return f"{self.commits:040x}"


class Hub:
    """`repos` by "models/ORG/NAME" or "datasets/ORG/NAME"; `on_upload` is called at each large file, and may answer."""

    def __init__(self):
        self.repos, self.large, self.on_upload, self.url = {}, {}, lambda: None, ""

    @contextlib.contextmanager
    def serving(self):
        app = Flask(__name__)
        app.before_request(self.admit)
        app.post("/api/repos/create")(self.create)
        app.post("/api/validate-yaml")(lambda: {"errors": [], "warnings": []})
        app.get("/api/<path:name>")(self.info)
        app.post("/api/<path:name>/preupload/main")(self.preupload)
        app.post("/api/<path:name>/commit/main")(self.commit)
        app.post("/<path:name>/info/lfs/objects/batch")(self.batch)
        app.put("/large/<oid>")(self.upload)
        server = make_server("127.0.0.1", 0, app, threaded=True)
        self.url = f"http://127.0.0.1:{server.port}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield self
        finally:
            server.shutdown()

    def admit(self):
        known = request.method == "PUT" or request.headers.get("Authorization") == f"Bearer {TOKEN}"
        return None if known else ({"error": "Invalid credentials"}, 401)

    def create(self):
        asked = request.json
        kind, name = asked.get("type", "model"), f"{asked['organization'] or 'me'}/{asked['name']}"
        made = Repo(bool(asked.get("private") or asked.get("visibility") == "private"))
        is_new = self.repos.setdefault(f"{kind}s/{name}", made) is made
        return {"url": f"{self.url}/{'datasets/' * (kind == 'dataset')}{name}"}, 200 if is_new else 409

    def info(self, name):
        if (repo := self.repos.get(name)) is None:
            return "", 404, {"X-Error-Code": "RepoNotFound"}
        siblings = [{"rfilename": file} for file in repo.files]
        return {"id": name, "sha": repo.sha, "private": repo.private, "siblings": siblings}

    def preupload(self, name):
        def told(path):
            mode = "lfs" if path.endswith((".safetensors", ".parquet")) else "regular"
            return {"path": path, "uploadMode": mode, "shouldIgnore": False}

        return {"files": [told(each["path"]) for each in request.json["files"]]}

    def batch(self, name):
        def told(each):
            return each | {"actions": {"upload": {"href": f"{self.url}/large/{each['oid']}"}}}

        return {"transfer": "basic", "objects": list(map(told, request.json["objects"]))}

    def upload(self, oid):
        self.large[oid] = request.get_data()
        return self.on_upload() or ""

    def commit(self, name):
        repo = self.repos[name]
        header, *changes = map(json.loads, request.get_data().splitlines())
        if header["value"].get("parentCommit", repo.sha) != repo.sha:
            return {"error": "A commit has happened since."}, 412
        for change in changes:
            file = change["value"]
            if change["key"] == "deletedFile":
                del repo.files[file["path"]]
            else:
                repo.files[file["path"]] = (
                    self.large[file["oid"]] if "oid" in file else base64.b64decode(file["content"])
                )
        repo.commits += 1
        return {
            "commitUrl": f"{self.url}/{name.removeprefix('models/')}/commit/{repo.sha}",
            "commitOid": repo.sha,
        }
