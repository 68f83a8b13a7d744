# rayflow's image with your reward, its packages and your configuration. From this directory:
#   docker build --build-arg BASE=registry.example.com/rayflow:0.8.0-gpu -t registry.example.com/my-rayflow:1 .
#   cd project && rayflow cluster render --gpus 8 --image registry.example.com/my-rayflow:1 --config mine.yaml \
#       --set workdir=/opt/project
ARG BASE=registry.example.com/rayflow:0.8.0-gpu
FROM ${BASE}

# The constraints make pip fail rather than replace the tested versions of Ray, PyTorch or vLLM.
WORKDIR /opt/project
COPY --chown=1000:1000 requirements.txt ./
RUN python -m pip install -c /opt/rayflow/cluster/constraints.txt -r requirements.txt

COPY --chown=1000:1000 project ./
ENV PYTHONPATH=/opt/project
